// What a mount that has lost its epoch waits for before it joins again.
#include "base/log.h"
#include "block/identity.h"
#include "daemon/serve_impl.h"

namespace etcfs::daemon {
namespace {

constexpr Nanos kPoll = 250ms;

bool is_readable(block::Device& device) {
  block::Buffer first = block::Buffer::allocate(kBlockBytes);
  return device.poll_size() && device.read(0, first.span());
}

}  // namespace

// After a reservation conflict the epoch still stands, and the kernel caches names and attributes
// under its locks until `deadline`. Joining earlier would release those locks.
void Daemon::wait_until_caches_expire(Time deadline) {
  const meta::RangeOp epoch{.key = meta::Keys(config_.fs_name).epoch(config_.node)};
  for (; runtime_.now() < deadline && !signalled_ && !gone_; rt::sleep_for(kPoll)) {
    const auto reply = kv_->range(epoch, Revision{}, deadline);
    if (!reply) continue;
    if (reply->kvs.empty() || reply->kvs[0].value != meta::encode_epoch(last_epoch_)) return;
  }
}

// A volume that is attached again is a new block device, and another volume may get its old name.
std::string Daemon::reopen_device(const meta::Super& super) {
  auto opened = block::UringDevice::open(config_.device, {.allow_file = true});
  if (!opened) return "it cannot be opened: " + std::string(reason_text(opened.error()));
  if (const Result<void> same = block::verify_device(**opened, super); !same)
    return std::string(reason_text(same.error()));
  if (!(*opened)->try_lock_node(config_.node).value_or(false))
    return "it is locked under this node's name";
  FenceChoice fence = fence_agent(config_, *kv_, **opened, Occasion::kMount);
  if (!fence.why.empty()) return fence.why;
  fence_ = std::move(fence);
  device_ = std::move(*opened);
  ETCFS_LOG_INFO("opened the device again", log::field("device", config_.device));
  return {};
}

bool Daemon::wait_for_device(const meta::Super& super) {
  for (std::string logged; !signalled_ && !gone_; rt::sleep_for(4 * kPoll)) {
    const std::string why = is_readable(*device_) ? why_shut_out(config_) : reopen_device(super);
    if (why.empty()) return true;
    if (std::exchange(logged, why) != why)
      ETCFS_LOG_WARN("waiting for the device before joining again", log::field("why", why));
  }
  return false;
}

}  // namespace etcfs::daemon
