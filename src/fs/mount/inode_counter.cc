#include "fs/mount/inode_counter.h"

#include <algorithm>
#include <string>

#include "meta/schema/records.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kMaxWait = 500ms;
constexpr Nanos kRequestTimeout = 10s;
constexpr Nanos kMinLifetime = 1s;
constexpr std::uint64_t kKeysPerSecond = 20'000;  // that one node makes etcd visit, on average
constexpr std::uint64_t kKeysPerSlice = 50'000;   // etcd delays writes while it counts a slice

}  // namespace

InodeCounter::InodeCounter(meta::Kv& kv, const meta::Keys& keys, meta::CommitStream& stream)
    : kv_(kv), keys_(keys), stream_(stream), group_(rt::Runtime::current(), "inode counter") {}

InodeCounter::~InodeCounter() {
  if (group_.size() > 0) group_.kill();
}

void InodeCounter::refresh(std::uint64_t estimate) {
  if (running_ || rt::now() < expires_) return;
  running_ = true;
  started_ = rt::now();
  group_.spawn([this, estimate] {
    if (const auto counted = count(last_.value_or(estimate))) last_ = *counted;
    expires_ =
        rt::now() + kMinLifetime + std::chrono::seconds(last_.value_or(estimate) / kKeysPerSecond);
    running_ = false;
    ended_.notify_all();
  });
}

void InodeCounter::wait() {
  if (rt::now() < started_ + kMaxWait)
    ended_.wait_until(started_ + kMaxWait, [this] { return !running_; });
}

// Each slice is an equal range of family numbers.
Result<std::uint64_t> InodeCounter::count(std::uint64_t estimate) {
  ETCFS_CHECK(stream_.sync());  // the count includes what this node has just created
  std::uint64_t slices = 1 + estimate / kKeysPerSlice;
  std::uint64_t families = 0;
  if (slices > 1) {
    ETCFS_TRY(const meta::RangeReply reply,
              kv_.range({.key = keys_.family_counter()}, {}, rt::now() + kRequestTimeout));
    if (reply.kvs.empty()) return Reason::kCorrupt;
    ETCFS_TRY(const Family next, meta::decode_family_counter(reply.kvs[0].value));
    families = next.v;
    slices = std::min(slices, families);
  }
  std::uint64_t total = 0;
  meta::RangeOp op{.key = keys_.all("i"), .count_only = true};
  for (std::uint64_t i = 1; i <= slices; ++i) {
    op.end = i == slices ? meta::prefix_end(keys_.all("i"))
                         : keys_.family_inodes(Family{families * i / slices});
    ETCFS_TRY(const meta::RangeReply reply, kv_.range(op, {}, rt::now() + kRequestTimeout));
    total += static_cast<std::uint64_t>(reply.count);
    op.key = op.end;
  }
  return total;
}

}  // namespace etcfs::fs
