#include "block/growth.h"

#include <algorithm>
#include <optional>

#include "base/log.h"
#include "block/identity.h"
#include "meta/recovering_watch.h"
#include "rt/rt.h"

namespace etcfs::block {
namespace {

using log::field;
constexpr Nanos kPoll = 200ms;  // costs an ioctl
constexpr Nanos kDeadline = 5s;

}  // namespace

struct Growth::Impl {
  Impl(meta::Kv& kv_in, const meta::Keys& keys_in, const meta::Guard& guard_in, Device& device_in,
       Space& space_in, meta::Super super_in)
      : kv(kv_in),
        keys(keys_in),
        guard(guard_in),
        device(device_in),
        space(space_in),
        super(std::move(super_in)),
        device_blocks(device.size_bytes() >> kBlockShift) {}

  void run();             // the fiber
  void look_at_device();  // blocks
  Result<void> read_super();  // blocks
  void learn(const meta::KeyValue& seen);
  void raise();  // blocks
  void tell() { space.resize(super.device_blocks, device_blocks); }

  // set once
  meta::Kv& kv;
  const meta::Keys& keys;
  const meta::Guard& guard;
  Device& device;
  Space& space;

  meta::Super super;
  Revision super_at;  // mod_revision; 0: not read yet
  std::uint64_t
      device_blocks;  // of our device, when it was last known to be right: at first, at the mount
  bool device_wrong = false;
  meta::RecoveringWatch watch{kv, keys.super(), {}, [this](const meta::WatchBatch& batch) {
                                for (const meta::WatchEvent& event : batch.events)
                                  if (event.type == meta::WatchEvent::Type::kPut) learn(event.kv);
                              }};
  std::optional<rt::Group> group;
};

void Growth::Impl::run() {
  while (true) {
    (void)watch.ensure(rt::now() + kDeadline, [this] { return read_super(); });
    look_at_device();
    if (device_blocks > super.device_blocks && !device_wrong && super_at.v != 0) raise();
    rt::sleep_for(kPoll);
  }
}

Result<void> Growth::Impl::read_super() {
  ETCFS_TRY(const meta::RangeReply reply, kv.range({keys.super(), {}}, {}, rt::now() + kDeadline));
  if (reply.kvs.empty()) return Reason::kNotFound;
  learn(reply.kvs[0]);
  return {};
}

void Growth::Impl::learn(const meta::KeyValue& seen) {
  if (seen.mod_revision <= super_at) return;
  const Result<meta::Super> now = meta::decode_super(seen.value);
  if (!now || now->arena_blocks != super.arena_blocks || now->device_blocks < super.device_blocks) {
    ETCFS_LOG_ERROR("ignoring an invalid change of the super record in etcd; run etcfsctl check");
    return;
  }
  const bool grown = now->device_blocks > super.device_blocks;
  super = *now;
  super_at = seen.mod_revision;
  space.set_features(super.incompatible_features);
  if (!grown) return;
  ETCFS_LOG_INFO("the filesystem has grown", field("blocks", super.device_blocks),
                 field("device_blocks", device_blocks));
  tell();
}

// A new size is a reason to ask whether it is still the same device.
void Growth::Impl::look_at_device() {
  const Result<std::uint64_t> bytes = device.poll_size();
  const std::uint64_t blocks = bytes ? *bytes >> kBlockShift : 0;
  if (blocks == device_blocks && !device_wrong) return;
  meta::Super least = super;  // another node may have seen it grow before us
  least.device_blocks = std::min(super.device_blocks, device_blocks);
  const Result<void> right = bytes ? verify_device(device, least) : Result<void>(bytes.error());
  if (!right && right.error() != Reason::kWrongDevice)
    return;  // no answer is no answer: at the next look
  if (!right) {
    if (!device_wrong)
      ETCFS_LOG_ERROR(
          "the device has shrunk or was replaced: writes fail until its size and identity are "
          "restored",
          field("device_blocks", blocks), field("blocks", super.device_blocks),
          field("reason", reason_name(right.error())));
    device_wrong = true;
    space.set_device_wrong(true);
    return;
  }
  if (device_wrong)
    ETCFS_LOG_WARN("the device matches the filesystem again; writes resume",
                   field("device_blocks", blocks));
  device_wrong = false;
  space.set_device_wrong(false);
  device_blocks = blocks;
  tell();
}

void Growth::Impl::raise() {
  meta::Super grown = super;
  // What an arena's number can count, and a record may say.
  grown.device_blocks =
      std::min({device_blocks, std::uint64_t{1} << 52, super.arena_blocks * UINT32_MAX});
  if (grown.device_blocks <= super.device_blocks) return;
  meta::Txn txn;
  meta::Compare unchanged;
  unchanged.key = keys.super();
  unchanged.number = super_at.v;
  txn.compares = {guard.compare(), std::move(unchanged)};
  txn.success.emplace_back(meta::PutOp{keys.super(), meta::encode(grown), 0});
  // Whatever came of it is heard by the watch: this one, or another node's.
  const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + kDeadline);
  if (!outcome.done() || !outcome.reply.succeeded) return;
  ETCFS_LOG_INFO("the device has grown", field("blocks", grown.device_blocks),
                 field("before", super.device_blocks));
  learn({keys.super(), meta::encode(grown), {}, outcome.reply.revision, 0, 0});
}

Growth::Growth(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard, Device& device,
               Space& space, meta::Super super)
    : impl_(std::make_unique<Impl>(kv, keys, guard, device, space, std::move(super))) {}

Growth::~Growth() {
  if (impl_->group) impl_->group->kill();
}

void Growth::start() {
  Impl& g = *impl_;
  g.group.emplace(rt::Runtime::current(), "growth");
  g.group->spawn([&g] { g.run(); });
}

void Growth::stop() {
  if (impl_->group) impl_->group->kill();  // it holds nothing that would have to end well
  impl_->watch.stop();
}

}  // namespace etcfs::block
