// InodeCounter counts the inodes in etcd for statfs. etcd visits every key that it counts, so the
// counter works only on demand, in slices, and the less often the more inodes there are.
#pragma once

#include <cstdint>
#include <optional>

#include "base/result.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "rt/rt.h"

namespace etcfs::fs {

class InodeCounter {
 public:
  InodeCounter(meta::Kv& kv, const meta::Keys& keys, meta::CommitStream& stream);
  ~InodeCounter();
  InodeCounter(const InodeCounter&) = delete;
  InodeCounter& operator=(const InodeCounter&) = delete;

  // Starts a count in the background if the last one has expired. `estimate` sizes the slices of
  // the first count. Does not block.
  void refresh(std::uint64_t estimate);
  // Blocks until a running count has ended, at most until half a second after its start.
  void wait();
  std::optional<std::uint64_t> last() const { return last_; }

 private:
  Result<std::uint64_t> count(std::uint64_t estimate);

  meta::Kv& kv_;
  const meta::Keys& keys_;
  meta::CommitStream& stream_;
  std::optional<std::uint64_t> last_;
  bool running_ = false;
  Time started_{};
  Time expires_{};
  rt::Condition ended_;
  rt::Group group_;
};

}  // namespace etcfs::fs
