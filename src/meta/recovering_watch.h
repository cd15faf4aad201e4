// RecoveringWatch: keeps an owner's copy of a key range current. It is the only caller of
// Kv::watch().
//
// Kv resumes a watch by itself after a broken stream or a change of leader. What it cannot deliver
// are events that etcd has compacted meanwhile. The watch is then *stale*, as it is at first: the
// owner must read the keys again, and a new watch must cover everything after that read.
//
// The class has no fiber. The owner calls ensure() from its own, so that the read happens under the
// owner's locks and ends with its shutdown. The watch stays stale until both steps have succeeded.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "meta/kv.h"

namespace etcfs::meta {

class RecoveringWatch {
 public:
  // The callbacks run outside any fiber and must not block. None runs after stop() or destruction.
  using OnBatch = std::function<void(const WatchBatch&)>;
  using OnStale = std::function<void()>;  // events were lost; wakes the fiber that calls ensure()

  // Watches [key, end), or the single key if `end` is empty. Starts nothing.
  RecoveringWatch(Kv& kv, std::string key, std::string end, OnBatch on_batch,
                  OnStale on_stale = {});
  RecoveringWatch(const RecoveringWatch&) = delete;
  RecoveringWatch& operator=(const RecoveringWatch&) = delete;

  bool stale() const { return stale_; }

  // If the watch is stale, starts it at the present revision and then calls `read`, which returns
  // Result<void>. A change in between reaches the owner twice, and an event can overtake the read.
  // Blocks.
  template <class Read>
  Result<void> ensure(Time deadline, Read&& read) {
    if (!stale_) return {};
    ETCFS_CHECK(start(Revision{}, deadline));
    Result<void> done = read();
    if (!done) stale_ = true;
    return done;
  }
  // For an owner that reads afterwards, and repeats a failed read by itself.
  Result<void> ensure(Time deadline);
  // The same, but tries for as long as go_on() succeeds.
  Result<void> ensure_patiently(const std::function<Result<void>()>& go_on);

  // For an owner that has read first: delivers exactly the changes after revision `read_at`. etcd
  // may take 100 ms to the first of them. Blocks.
  Result<void> resume_after(Revision read_at, Time deadline);

  void stop();  // the watch is stale afterwards

 private:
  Result<void> start(Revision from, Time deadline);

  Kv& kv_;
  const std::string key_, end_;
  const OnBatch on_batch_;
  const OnStale on_stale_;
  bool stale_ = true;
  std::unique_ptr<Watch> watch_;
};

}  // namespace etcfs::meta
