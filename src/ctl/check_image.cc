// check: reads the whole image at one revision and holds it against its invariants. Read-only; an
// image that cannot be read whole is a failure, never "clean".
#include <spdlog/fmt/fmt.h>

#include "block/uring_device.h"
#include "check/check.h"
#include "ctl/check_device.h"
#include "ctl/commands.h"
#include "ctl/mkfs_device.h"
#include "ctl/output.h"

namespace etcfs::ctl {
namespace {

std::uint64_t entry_count(const check::Image& image) {
  std::uint64_t count = 0;
  for (const auto& [directory, list] : image.entries) count += list.size();
  return count;
}

std::string check_json(const Context& context, const check::Image& image,
                       const check::Findings& findings) {
  Json json;
  json.begin_object()
      .field("fs", context.common.fs_name)
      .field("revision", static_cast<std::uint64_t>(image.revision.v))
      .field("keys", image.key_count)
      .field("inodes", std::uint64_t{image.inodes.size()})
      .field("entries", entry_count(image))
      .field("clean", findings.empty())
      .begin_array("findings");
  for (const check::Finding& f : findings)
    json.begin_object()
        .field("code", check::code_name(f.code))
        .field("key", check::printable(f.key))
        .field("message", f.message)
        .end();
  return json.end().end().text();
}

std::optional<check::Code> code_of(block::DeviceVerdict verdict) {
  switch (verdict) {
    case block::DeviceVerdict::kMatches:
      break;
    case block::DeviceVerdict::kIdentityDamaged:
    case block::DeviceVerdict::kStampDamaged:
      return check::Code::kIdentityDamaged;
    case block::DeviceVerdict::kSuperDiffers:
      return check::Code::kRecordCorrupt;
    case block::DeviceVerdict::kForeign:
      return check::Code::kDeviceForeign;
    case block::DeviceVerdict::kIdentityMissing:
      return check::Code::kIdentityMissing;
    case block::DeviceVerdict::kDeviceOlder:
      return check::Code::kDeviceStale;
    case block::DeviceVerdict::kEtcdOlder:
      return check::Code::kEtcdStale;
  }
  return std::nullopt;
}

}  // namespace

Result<block::DeviceState> inspect_device(const Context& context, const std::string& path,
                                          std::string& why) {
  const auto device = block::UringDevice::open(path, {.allow_file = true, .read_only = true});
  auto state =
      device ? block::read_device_state(context.kv, context.keys, **device, context.deadline())
             : Result<block::DeviceState>(device.error());
  if (!state)
    why = fmt::format("cannot compare {} with etcd: {}", path, reason_text(state.error()));
  return state;
}

std::optional<check::Finding> device_finding(const Context& context,
                                             const block::DeviceState& state) {
  const std::optional<check::Code> code = code_of(state.verdict());
  if (!code) return std::nullopt;
  const bool stale = code == check::Code::kDeviceStale || code == check::Code::kEtcdStale;
  return check::Finding{*code, stale ? meta::stamp_key(context.keys) : context.keys.super(),
                        "the device " + state.explain(context.common.fs_name)};
}

int check(const Context& context, const CheckOptions& options) {
  std::optional<std::uint64_t> device_blocks;
  if (!options.device.empty()) {
    std::string why;
    auto bytes = device_bytes(options.device, why);
    if (!bytes) return context.fail(why, kCheckUnreadable);
    device_blocks = *bytes / kBlockBytes;
  }
  auto image = check::load_image(context.kv, context.keys, context.deadline() - rt::now());
  if (!image) return context.fail_etcd(image.error(), kCheckUnreadable);
  if (image->key_count == 0) return context.fail_absent(kCheckUnreadable);
  image->device_blocks = device_blocks;
  check::Findings findings = check::check_all(*image);
  if (image->super && device_blocks.value_or(0) > 0) {
    std::string why;
    const auto state = inspect_device(context, options.device, why);
    if (!state) return context.fail(why, kCheckUnreadable);
    if (auto finding = device_finding(context, *state)) findings.insert(findings.begin(), *finding);
  }
  if (context.common.json) {
    context.out << check_json(context, *image, findings);
    return findings.empty() ? 0 : kCheckFindings;
  }
  for (std::size_t i = 0; i < findings.size() && i < options.most; ++i)
    context.out << check::to_string(findings[i]) << '\n';
  if (findings.size() > options.most)
    context.out << fmt::format("... and {} more (--most, --json)\n",
                               findings.size() - options.most);
  context.out << fmt::format(
      "{}: {} keys at revision {}, {} inodes, {} entries: {}\n", context.common.fs_name,
      image->key_count, image->revision.v, image->inodes.size(), entry_count(*image),
      findings.empty() ? std::string("clean") : fmt::format("{} findings", findings.size()));
  return findings.empty() ? 0 : kCheckFindings;
}

}  // namespace etcfs::ctl
