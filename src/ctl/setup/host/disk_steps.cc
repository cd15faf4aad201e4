// The steps that concern the shared disk and this host's mount.
#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/figures.h"
#include "block/identity.h"
#include "block/reservations/operations.h"
#include "ctl/commands.h"
#include "ctl/mkfs_device.h"
#include "ctl/process/users.h"
#include "ctl/qualify/empty_disk.h"
#include "ctl/setup/host/steps.h"
#include "input/small_file.h"
#include "input/values.h"

namespace etcfs::ctl::setup {
namespace {

constexpr Nanos kQualifyTime = 600s, kCheckLimit = 24 * 3600s;

// Empty if the disk has no EtcFS identity.
Result<std::string> uuid_on_disk(const std::string& device) {
  ETCFS_TRY(const Signature signature, find_signature(device, /*over_etcfs=*/true));
  const auto super = signature.etcfs ? block::described_super(signature.block0) : std::nullopt;
  return super ? uuid_text(super->uuid) : "";
}

// Returns whether the disk can fence. Each pair of hosts meets under a name of its own.
Result<bool> qualify_disk(const StepContext& c, std::size_t pair) {
  const Description& d = c.description();
  Arguments command{own_program(),
                    "qualify",
                    d.device,
                    "--json",
                    "--etcd=" + input::join_list(d.endpoints()),
                    fmt::format("--fs=qualify-{}", pair),
                    "--ca=" + kCaFile,
                    "--cert=" + kClientFile,
                    "--key=" + kClientFile,
                    fmt::format("--wait={}", std::min<std::int64_t>(c.request.wait_s, 3600))};
  if (c.request.allow_data) command.emplace_back("--allow-data");
  ETCFS_TRY(const Finished done,
            c.programs.attempt(command, std::chrono::seconds(c.request.wait_s) + kQualifyTime));
  const auto report = nlohmann::json::parse(done.output, nullptr, /*allow_exceptions=*/false);
  if (!report.is_object() || done.status > 1) return invalid(last_line(done.errors));
  std::string errors;
  for (const auto& check : report.at("checks")) {
    const std::string text = check.value("detail", "") + ". " + check.value("advice", "");
    if (check.at("result") == "error") errors += ' ' + text;
    if (check.at("result") != "warning" || pair != 1) continue;
    c.reply.notes.push_back(check.at("name") == "reservations"
                                ? check.value("detail", "") + ", so it cannot fence a host"
                                : "warning: " + text);
  }
  if (done.status != 0) return invalid("the disk is unsuitable:" + errors);
  return report.at("fence_agent") == "pr";
}

Result<void> note_fencing(const StepContext& c, bool fences, std::uint64_t qualified) {
  if (!fences && c.description().fence_agent == "pr")
    return invalid(c.description().device + " cannot fence with persistent reservations");
  return c.patiently([&] {
    return c.etcd.update([&](Description& d) {
      d.qualified = qualified;
      if (!fences && d.fence_agent == kChosenFenceAgent) d.fence_agent = "none";
    });
  });
}

// The uuid is stored first, so that a repeat can tell its own unfinished work from other data.
Result<void> make_filesystem(const StepContext& c) {
  ETCFS_TRY(const std::string found, uuid_on_disk(c.description().device));
  const bool repeats = !found.empty() && found == c.description().uuid;
  bool made = false;
  ETCFS_CHECK(with_filesystem(c, [&made](const Context& context) {
    const auto reply = context.kv.range({.key = context.keys.super()}, {}, context.deadline());
    made = reply && !reply->kvs.empty();
    return reply ? 0 : context.fail_etcd(reply.error());
  }));
  if (made && repeats) return {};
  if (made) return invalid("etcd has a filesystem of this name that is not on this disk");
  if (!repeats) ETCFS_CHECK(qualify::open_empty_disk(c.description().device, c.request.allow_data));
  MkfsOptions options{.device = c.description().device, .force = repeats, .foreign = repeats};
  if (repeats) {
    ETCFS_TRY(const Signature signature, find_signature(options.device));
    options.uuid = block::described_super(signature.block0).value_or(meta::Super()).uuid;
  }
  while (options.uuid.size() < 16)
    options.uuid += static_cast<char>(rt::Runtime::current().random());
  ETCFS_CHECK(c.patiently(
      [&] { return c.etcd.update([&](Description& d) { d.uuid = uuid_text(options.uuid); }); }));
  return with_filesystem(c, [&](const Context& context) { return mkfs(context, options); });
}

Result<void> format_as_first(const StepContext& c, std::size_t hosts) {
  for (std::size_t pair = c.description().qualified + 1; pair < hosts; ++pair) {
    ETCFS_TRY(const bool fences, qualify_disk(c, pair));
    ETCFS_CHECK(note_fencing(c, fences, pair));
  }
  if (hosts == 1)
    ETCFS_CHECK(
        note_fencing(c, block::inspect_reservations(c.description().device).unusable.empty(), 0));
  ETCFS_CHECK(make_filesystem(c));
  return c.patiently([&] {
    return c.etcd.update([](Description& d) {
      d.formatted = true;
      if (d.fence_agent == kChosenFenceAgent) d.fence_agent = "pr";
    });
  });
}

// The wait begins anew for each pair that is ahead.
Result<void> await_first(const StepContext& c, const std::function<bool()>& done) {
  while (!done())
    ETCFS_CHECK(c.patiently([&, before = c.description().revision]() -> Result<void> {
      ETCFS_CHECK(c.etcd.refresh());
      if (c.description().revision != before) return {};
      return Err(Reason::kTimeout, "the set-up on " + c.description().disk_hosts().at(0).name +
                                       " does not reach the disk's test or mkfs");
    }));
  return {};
}

std::string toml_line(const std::string& key, const std::string& value) {
  return fmt::format("{} = {}\n", key, nlohmann::json(value).dump());
}

Result<void> write_config(const Description& d, const Host& own) {
  std::string text =
      "# 'etcfsctl cluster' keeps the next line up to date. You may edit the others.\n";
  for (const auto& [key, value] :
       std::vector<std::pair<std::string, std::string>>{{"etcd", input::join_list(d.endpoints())},
                                                        {"members-file", members_file_of(d)},
                                                        {"ca", kCaFile},
                                                        {"cert", kClientFile},
                                                        {"key", kClientFile},
                                                        {"fs", d.fs},
                                                        {"node", own.name},
                                                        {"device", d.device},
                                                        {"mountpoint", d.mountpoint},
                                                        {"fence-agent", d.fence_agent},
                                                        {"options", d.mount_options}})
    if (!value.empty()) text += toml_line(key, value);
  return input::write_small_file(config_file_of(d), text, 0644);
}

Result<void> check_after_recovery(const StepContext& c) {
  const std::string config = config_file_of(c.description());
  ETCFS_TRY(
      const Finished done,
      c.programs.attempt({own_program(), "check", "--config", config, "--most=20"}, kCheckLimit));
  if (done.status == 0)
    return c.patiently([&] { return c.etcd.update([](Description& d) { d.unchecked = false; }); });
  std::istringstream lines(done.output + done.errors);
  for (std::string line; std::getline(lines, line);) c.reply.notes.push_back(line);
  return invalid(
      "etcd runs again, but 'etcfsctl check' has not found the filesystem clean, so nothing is "
      "mounted. Choose a way out in docs/runbooks/cluster.md#if-the-check-fails");
}

}  // namespace

Result<void> check_new_disk(const Description& description, bool allow_data) {
  ETCFS_TRY(const std::string found, uuid_on_disk(description.device));
  if (!found.empty() && found == description.uuid) return {};
  if (description.formatted)
    return invalid(description.device + " is not the disk of this filesystem");
  ETCFS_CHECK(qualify::open_empty_disk(description.device, allow_data));
  return {};
}

// The first host tests the disk with each of the others in turn, and then makes the filesystem.
Result<void> format_disk(const StepContext& c) {
  ETCFS_CHECK(c.patiently([&] { return c.etcd.refresh(); }));
  const Description& d = c.description();
  const std::vector<Host> hosts = d.disk_hosts();
  const auto own = std::ranges::find(hosts, c.installation.state().host, &Host::id);
  if (d.formatted || own == hosts.end()) return {};
  const auto place = static_cast<std::size_t>(own - hosts.begin());
  if (place == 0) return format_as_first(c, hosts.size());
  ETCFS_CHECK(await_first(c, [&] { return d.qualified + 1 >= place; }));
  if (d.qualified < place) ETCFS_CHECK(qualify_disk(c, place));
  c.reply.notes.clear();  // the first host reports the same
  return await_first(c, [&] { return d.formatted; });
}

Result<void> mount_filesystem(const StepContext& c) {
  ETCFS_TRY(const Host own, c.installation.host());
  if (!own.disk) return {};
  const Description& d = c.description();
  if (!d.formatted) return invalid("the cluster has no filesystem yet");
  if (!file_exists(config_file_of(d))) ETCFS_CHECK(write_config(d, own));
  ETCFS_CHECK(c.installation.follow_description());
  if (d.unchecked) ETCFS_CHECK(check_after_recovery(c));
  ETCFS_CHECK(guard_mount_point(c));
  const std::string unit = mount_service_of(d);
  ETCFS_CHECK(c.installation.enable(unit));
  if (c.installation.systemctl({"start", unit})) return {};
  return Err(Reason::kIo, "cannot mount: " + c.installation.last_message_of(unit));
}

Result<void> check_mount_unused(const StepContext& c) {
  const std::string& mountpoint = c.description().mountpoint;
  const std::string users = users_of_mount(mountpoint);
  if (users.empty()) return {};
  return invalid("programs use " + mountpoint + users + "; stop them, or pass --force");
}

Result<void> unmount_filesystem(const StepContext& c) {
  const Description& d = c.description();
  if (!c.installation.exists() || !file_exists(config_file_of(d))) return {};
  ETCFS_CHECK(c.installation.disable_and_stop(mount_service_of(d)));
  ETCFS_CHECK(c.programs.repeat(30s, [&]() -> Result<void> {
    const std::string users = users_of(d.device);
    return users.empty() ? Result<void>() : Err(Reason::kBusy, d.device + " is still open" + users);
  }));
  ::unlink(members_file_of(d).c_str());
  return {};
}

}  // namespace etcfs::ctl::setup
