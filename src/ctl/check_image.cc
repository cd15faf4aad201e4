// check: reads the whole image at one revision and holds it against its invariants. Read-only; an
// image that cannot be read whole is a failure, never "clean".
#include <spdlog/fmt/fmt.h>

#include "block/uring_device.h"
#include "check/check.h"
#include "check/manifests.h"
#include "ctl/check_device.h"
#include "ctl/commands.h"
#include "ctl/fsck/problems.h"
#include "ctl/mkfs_device.h"
#include "ctl/output.h"

namespace etcfs::ctl {
namespace {

std::string check_json(const Context& context, const check::Image& image, const Problems& problems,
                       const std::string& fsck_options) {
  Json json;
  json.begin_object()
      .field("fs", context.common.fs_name)
      .field("revision", static_cast<std::uint64_t>(image.revision.v))
      .field("keys", image.key_count)
      .field("inodes", std::uint64_t{image.inodes.size()})
      .field("entries", image.entry_count)
      .field("clean", problems.empty());
  add_problems(json, "findings", problems, fsck_options);
  return json.end().text();
}

// Returns 0, or the exit status of a failure.
int check_snapshots(const Context& context, const check::Image& image, const std::string& path,
                    check::Findings& findings) {
  if (image.volume_records.snapshots.empty()) return 0;
  const auto device = block::UringDevice::open(path, {.allow_file = true, .read_only = true});
  if (!device)
    return context.fail(fmt::format("cannot open {}: {}", path, reason_text(device.error())),
                        kCheckUnreadable);
  const Result<void> checked =
      check::check_manifests(context.kv, image, **device, context.deadline() - rt::now(), findings);
  return checked ? 0 : context.fail_etcd(checked.error(), kCheckUnreadable);
}

}  // namespace

Result<block::DeviceState> inspect_device(const Context& context, const std::string& path) {
  const auto device = block::UringDevice::open(path, {.allow_file = true, .read_only = true});
  auto state =
      device ? block::read_device_state(context.kv, context.keys, **device, context.deadline())
             : Result<block::DeviceState>(device.error());
  return std::move(state).context("cannot compare " + path + " with etcd");
}

int check(const Context& context, const CheckOptions& options) {
  std::optional<std::uint64_t> device_blocks;
  if (!options.device.empty()) {
    auto bytes = device_bytes(options.device);
    if (!bytes) return context.fail(bytes.message(), kCheckUnreadable);
    device_blocks = *bytes / kBlockBytes;
  }
  auto image = check::load_image(context.kv, context.keys, context.deadline() - rt::now());
  if (!image) return context.fail_etcd(image.error(), kCheckUnreadable);
  if (image->key_count == 0) return context.fail_absent(kCheckUnreadable);
  image->device_blocks = device_blocks;
  const std::string fsck_options = context.common.offline_options(options.device);
  check::Findings findings = check::check_all(*image);
  if (image->super && device_blocks.value_or(0) > 0) {
    const auto state = inspect_device(context, options.device);
    if (!state) return context.fail(state.message(), kCheckUnreadable);
    if (auto finding = check::device_finding(context.keys, *state, fsck_options))
      findings.insert(findings.begin(), *finding);
    else if (const int status = check_snapshots(context, *image, options.device, findings))
      return status;
  }
  const Problems problems = check::locate(*image, std::move(findings));
  if (context.common.json) {
    context.out << check_json(context, *image, problems, fsck_options);
    return problems.empty() ? 0 : kCheckFindings;
  }
  print_problems(context.out, problems, options.most);
  print_next_steps(context.out, problems, fsck_options);
  context.out << fmt::format(
      "{}: {} keys at revision {}, {} inodes, {} entries: {}\n", context.common.fs_name,
      image->key_count, image->revision.v, image->inodes.size(), image->entry_count,
      problems.empty() ? std::string("clean") : fmt::format("{} findings", problems.size()));
  return problems.empty() ? 0 : kCheckFindings;
}

}  // namespace etcfs::ctl
