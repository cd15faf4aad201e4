// etcfsctl destroy. `super` is deleted first, so nobody can mount what an interrupted run leaves,
// and a second run deletes the rest.
#include <fmt/ranges.h>
#include <spdlog/fmt/fmt.h>

#include "base/text.h"
#include "block/identity.h"
#include "block/uring_device.h"
#include "cluster/fencing/host_records.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/output.h"
#include "ctl/verb.h"

namespace etcfs::ctl {
namespace {

struct DestroyOptions {
  bool yes = false, dry_run = false;
  std::string device;
};

// Returns an exit status. With 0, no heartbeat is newer than `heartbeats`.
int require_unmounted(const Context& context, Revision& heartbeats) {
  auto life = look_for_life(context.kv, context.keys, Nanos{}, context.deadline());
  if (life && !life->may_write.empty())
    life = look_for_life(context.kv, context.keys, context.common.ttl, context.deadline());
  if (!life) return context.fail_etcd(life.error());
  if (!life->alive.empty())
    return context.fail(
        fmt::format("filesystem '{}' is mounted by node '{}': unmount it on all nodes first",
                    context.common.fs_name, life->alive.front()));
  const auto preempted = cluster::HostRecords(context.kv, context.common.fs_name).preempted();
  if (!preempted) return context.fail_etcd(preempted.error());
  if (life->may_write.empty()) life->may_write = *preempted;
  if (!life->may_write.empty())
    return context.fail(fmt::format(
        "some nodes did not unmount and may still write to the device: make sure that they "
        "cannot, then run '{}'",
        context.common.command(fmt::format("fenced {}", fmt::join(life->may_write, " ")))));
  heartbeats = life->beats;
  return 0;
}

Result<std::unique_ptr<block::UringDevice>> open_own_device(const std::string& path,
                                                            const meta::Super& super) {
  ETCFS_TRY(auto device, block::UringDevice::open(path, {.allow_file = true, .exclusive = true}));
  ETCFS_CHECK(block::verify_device(*device, super));
  return device;
}

Result<void> erase_identity(const std::string& path, const meta::Super& super) {
  ETCFS_TRY(const auto device, open_own_device(path, super));
  ETCFS_TRY(const std::string block, block::read_first_block(*device));
  return block::write_first_block(*device, block::erased_identity(block, super));
}

Result<std::string> destroy_question(const Context& context) {
  const std::string backups = context.keys.all("backup");
  ETCFS_TRY(const auto reply,
            context.kv.range({.key = backups, .end = meta::prefix_end(backups), .count_only = true},
                             {}, context.deadline()));
  const std::string what =
      reply.count == 0 ? " permanently."
                       : ".\nIts backups can be restored until mkfs or another program writes to "
                         "the device.";
  return fmt::format(
      "This deletes all files of '{}'{}\nType the name of the filesystem to continue: ",
      context.common.fs_name, what);
}

void report(const Context& context, bool erased) {
  const std::string& name = context.common.fs_name;
  if (context.common.json) {
    Json json;
    context.out
        << json.begin_object().field("fs", name).field("identity_erased", erased).end().text();
    return;
  }
  context.out << fmt::format("filesystem '{}' is destroyed\n", name);
  if (!erased)
    context.out << "The device was not changed: mkfs needs --force --foreign to reuse it.\n";
}

int preview_destroy(const Context& context, const std::string& device) {
  Json json;
  json.begin_object().field("fs", context.common.fs_name).field("dry_run", true);
  std::string text = fmt::format("would destroy filesystem '{}', with", context.common.fs_name);
  for (const auto& [kind, what] :
       {std::pair{"i", "inodes"}, {"volume", "volumes"}, {"snapname", "snapshots"}}) {
    const std::string prefix = context.keys.all(kind);
    const auto reply =
        context.kv.range({.key = prefix, .end = meta::prefix_end(prefix), .count_only = true}, {},
                         context.deadline());
    if (!reply) return context.fail_etcd(reply.error());
    json.field(what, static_cast<std::uint64_t>(reply->count));
    text += fmt::format("\n  {}: {}", what, reply->count);
  }
  if (!device.empty()) text += "\nwould erase its identity on " + escape_controls(device);
  context.out << (context.common.json ? json.end().text() : text + '\n');
  return 0;
}

int destroy(const Context& context, const DestroyOptions& options) {
  const std::string& name = context.common.fs_name;
  const auto taken = name_taken(context.kv, context.keys, context.deadline());
  if (!taken) return context.fail_etcd(taken.error());
  if (!*taken) return context.fail_absent();
  Revision heartbeats;
  if (const int status = require_unmounted(context, heartbeats)) return status;
  const auto stored = context.kv.range({.key = context.keys.super()}, {}, context.deadline());
  if (!stored) return context.fail_etcd(stored.error());
  const Result<meta::Super> super =
      stored->kvs.empty() ? Reason::kNotFound : meta::decode_super(stored->kvs[0].value);
  if (super && !options.device.empty())
    if (const auto device = open_own_device(options.device, *super); !device)
      return context.fail(
          fmt::format("{}: {}; nothing was done", options.device, reason_text(device.error())));
  const std::string device =
      options.device.empty() ? context.common.setting("device") : options.device;
  if (options.dry_run) return preview_destroy(context, super ? device : "");
  const Result<std::string> question = destroy_question(context);
  if (!question) return context.fail_etcd(question.error());
  if (!options.yes && !context.confirm(*question, name)) return context.fail("nothing was done");

  const auto removed =
      remove_filesystem(context.kv, context.keys, heartbeats, context.deadline() - rt::now());
  if (!removed && removed.error() == Reason::kBusy)
    return context.fail(
        fmt::format("filesystem '{}' was mounted, created, restored or repaired meanwhile", name));
  if (!removed) return context.fail_etcd(removed.error());
  const Result<void> erased =
      super && !device.empty() ? erase_identity(device, *super) : Reason::kNotFound;
  if (!erased && super && !options.device.empty())
    return context.fail(
        fmt::format("the filesystem is destroyed, but its identity on {} cannot be erased: {}",
                    device, reason_text(erased.error())));
  report(context, erased.has_value());
  return 0;
}

}  // namespace

Verb destroy_verb() {
  auto options = std::make_shared<DestroyOptions>();
  return {.name = "destroy",
          .help = "Delete an unmounted filesystem with all its files",
          .options =
              {flag_option("--yes", options->yes, "Do not ask"), dry_run_option(options->dry_run),
               text_option(
                   "--device", "PATH", options->device,
                   "Erase the filesystem's identity on this device (default: that of --config)")},
          .run = [options](const Context& context) { return destroy(context, *options); }};
}

}  // namespace etcfs::ctl
