// The environment of the classes in this folder: access to etcd for the duration of one mount, and
// the signal that wakes their background fiber.
#pragma once

#include <algorithm>
#include <functional>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "meta/commit_stream.h"
#include "meta/guard.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "rt/rt.h"

namespace etcfs::block {

// Exponential backoff with jitter.
class EtcdBackoff {
 public:
  void wait() {
    const auto half = static_cast<std::uint64_t>(delay_.count() / 2);
    rt::sleep_for(Nanos(half + rt::Runtime::current().random_below(half + 1)));
    delay_ = std::min<Nanos>(delay_ * 2, 1s);
  }

 private:
  Nanos delay_ = 5ms;
};

class SpaceSession {
 public:
  using IsCurrent = std::function<bool(const NodeName&, Epoch)>;

  SpaceSession(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
               meta::CommitStream& stream)
      : kv_(kv), keys_(keys), guard_(guard), stream_(stream) {}
  SpaceSession(const SpaceSession&) = delete;

  meta::Kv& kv() const { return kv_; }
  const meta::Keys& keys() const { return keys_; }
  const meta::Guard& guard() const { return guard_; }
  meta::CommitStream& stream() const { return stream_; }
  const NodeName& node() const { return guard_.node(); }
  Epoch epoch() const { return guard_.epoch(); }
  static Time deadline() { return rt::now() + 5s; }  // for one etcd request

  void set_liveness(IsCurrent is_current) { is_current_ = std::move(is_current); }
  bool is_self(const NodeName& name, Epoch of) const { return name == node() && of == epoch(); }
  // False only if that epoch has certainly ended.
  bool is_live(const NodeName& name, Epoch of) const {
    if (name == node()) return of == epoch();
    return !is_current_ || is_current_(name, of);
  }

  void stop() { stopped_ = true; }
  bool stopped() const { return stopped_; }
  Result<void> usable() const {
    if (stream_.fenced()) return Reason::kFenced;
    if (stopped_) return Reason::kShutdown;
    return {};
  }

  // Retries while the session is usable, unless revision `at` is compacted. Blocks.
  Result<meta::RangeReply> read(const meta::RangeOp& op, Revision at = {}) const {
    for (EtcdBackoff backoff;; backoff.wait()) {
      ETCFS_CHECK(usable());
      Result<meta::RangeReply> reply = kv_.range(op, at, deadline());
      if (reply || reply.error() == Reason::kCompacted) return reply;
    }
  }

  // Reads all keys of the ranges at one revision. That takes one request unless a range has more
  // keys than its `limit`. Blocks.
  Result<std::vector<meta::RangeReply>> read_each(const std::vector<meta::RangeOp>& ops) const;
  // Sends a transaction until its outcome is known, so a repetition must be harmless. Blocks.
  Result<meta::TxnReply> send(const meta::Txn& txn) const;
  // How many arenas fit into one transaction.
  std::size_t batch_size(std::size_t ops_per_arena = 1) const {
    constexpr std::size_t kMaxOps = 121;
    return std::max<std::size_t>((std::min(stream_.limits().txn_ops, kMaxOps) - 1) / ops_per_arena,
                                 1);
  }

  // Adds `fn` to the step's commit callbacks. It is skipped if the stream has outlived the session.
  template <class Fn>
  void on_commit(meta::Step& step, Fn fn) const {
    step.on_commit = [alive = std::weak_ptr(alive_), earlier = std::move(step.on_commit),
                      fn = std::move(fn)]() mutable {
      if (earlier) earlier();
      if (!alive.expired()) fn();
    };
  }

 private:
  meta::Kv& kv_;
  const meta::Keys& keys_;
  const meta::Guard& guard_;
  meta::CommitStream& stream_;
  IsCurrent is_current_;
  bool stopped_ = false;
  const std::shared_ptr<char> alive_ = std::make_shared<char>();
};

inline meta::RangeOp prefix_range(const std::string& prefix, std::int64_t limit = 0) {
  return {prefix, meta::prefix_end(prefix), limit};
}

// Removes and returns the lowest `count` arenas.
inline std::vector<ArenaNo> take_batch(std::set<ArenaNo>& arenas, std::size_t count) {
  std::vector<ArenaNo> batch;
  while (!arenas.empty() && batch.size() < count)
    batch.push_back(arenas.extract(arenas.begin()).value());
  return batch;
}

class Wakeup {
 public:
  void signal() {
    if (!std::exchange(signalled_, true)) changed_.notify_all();
  }
  // Limits the next wait. Only the waiting fiber calls this.
  void signal_at(Time time) { due_ = std::min(due_, time); }
  void wait_until(Time deadline) {
    changed_.wait_until(std::min(deadline, due_), [this] { return signalled_; });
    signalled_ = false;
    due_ = Time::max();
  }

 private:
  rt::Condition changed_;
  bool signalled_ = false;
  Time due_ = Time::max();
};

}  // namespace etcfs::block
