// PendingIo: the READ and WRITE requests that await their replies. The kernel keeps their pages
// locked, so invalidations must avoid them, and overlapping requests must be ordered.
#pragma once

#include <algorithm>
#include <array>
#include <cstdint>
#include <unordered_map>
#include <utility>
#include <vector>

#include "fs/cache/family.h"
#include "fs/lifecycle/task_set.h"

namespace etcfs::fs {

struct PendingRequest {
  std::uint64_t begin = 0, end = 0, serial = 0;
  bool direct = false;     // direct I/O locks no pages
  bool writeback = false;  // a WRITE of mapped pages
  // A READ that started on its data under this mode in time. A lock release waits for its reply.
  LockMode admitted = LockMode::kNone;
  // Its handler. If that is cancelled, the kernel has had a reply and has unlocked the pages.
  const rt::Fiber* fiber = rt::Runtime::current().self();
};

class PendingIo {
 public:
  enum Kind { kRead, kWrite };
  using ByFile = std::unordered_map<Ino, std::vector<PendingRequest>>;
  class Scope;

  // Returns the serial number. Without a Scope, the request stays for good.
  std::uint64_t add(Kind kind, Ino ino, PendingRequest request) {
    request.serial = ++last_serial_;
    requests_[kind][ino].push_back(request);
    notify();
    return request.serial;
  }
  const ByFile& all(Kind kind) const { return requests_[kind]; }
  template <class Filter>
  bool overlaps(Kind kind, Ino ino, std::uint64_t begin, std::uint64_t end, Filter filter) const {
    const auto it = requests_[kind].find(ino);
    return it != requests_[kind].end() &&
           std::any_of(it->second.begin(), it->second.end(), [&](const PendingRequest& r) {
             return r.begin < end && begin < r.end && filter(r);
           });
  }

  // Blocks until `done`. It is evaluated when a request changes, when an invalidation ends and when
  // the node is fenced.
  template <class Done>
  void wait(Done done) {
    changed_.wait(done);
  }
  template <class Done>
  bool wait_until(Time deadline, Done done) {
    return changed_.wait_until(deadline, done);
  }
  TaskSet tasks(Lifecycle& lifecycle) {
    return TaskSet(lifecycle, &changed_);
  }  // notify at their end
  void notify() { changed_.notify_all(); }

 private:
  std::array<ByFile, 2> requests_;
  std::uint64_t last_serial_ = 0;
  rt::Condition changed_;
};

// Lists a request from its arrival to its reply.
class PendingIo::Scope {
 public:
  Scope(PendingIo& io, Kind kind, Ino ino, const PendingRequest& request)
      : io_(io), requests_(io.requests_[kind]), ino_(ino), serial_(io.add(kind, ino, request)) {}
  ~Scope() {
    const auto file = requests_.find(ino_);
    file->second.erase(entry());
    if (file->second.empty()) requests_.erase(file);
    io_.notify();
  }
  Scope(const Scope&) = delete;

  bool follows(const PendingRequest& other) const { return other.serial < serial_; }
  // Orders the request after all present ones.
  void requeue() {
    const auto request = entry();
    request->serial = serial_ = ++io_.last_serial_;
    io_.notify();
  }
  void set_range(std::uint64_t begin, std::uint64_t end) {
    const auto request = entry();
    request->begin = begin;
    request->end = end;
  }
  void admit(LockMode mode) {
    if (std::exchange(entry()->admitted, mode) > mode) io_.notify();
  }

 private:
  std::vector<PendingRequest>::iterator entry() const {
    std::vector<PendingRequest>& list = requests_.at(ino_);
    return std::find_if(list.begin(), list.end(),
                        [this](const auto& r) { return r.serial == serial_; });
  }

  PendingIo& io_;
  ByFile& requests_;
  const Ino ino_;
  std::uint64_t serial_;
};

// Counts an invalidation in progress for those who wait in PendingIo::wait().
class InvalidationScope {
 public:
  InvalidationScope(PendingIo& io, std::size_t& count) : io_(io), count_(++count) {}
  ~InvalidationScope() {
    --count_;
    io_.notify();
  }
  InvalidationScope(const InvalidationScope&) = delete;

 private:
  PendingIo& io_;
  std::size_t& count_;
};

}  // namespace etcfs::fs
