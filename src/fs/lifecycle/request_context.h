// RequestContext: what Filesystem::answered() must know about the reply to one request.
//
// Whoever replies to the kernel keeps a context on the stack of the serving fiber, from before the
// operation until after answered(). Background fibers have none, because they send no replies.
#pragma once

#include <boost/container/small_vector.hpp>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "fs/durability/processes.h"
#include "fs/types.h"
#include "rt/fiber_local.h"
#include "rt/rt.h"

namespace etcfs::fs {

class RequestContext {
 public:
  RequestContext() : slot_(rt::fiber_local()), outer_(std::exchange(slot_, this)) {}
  ~RequestContext() { slot_ = outer_; }
  RequestContext(const RequestContext&) = delete;
  RequestContext& operator=(const RequestContext&) = delete;

  // Null if the current fiber serves no request.
  static RequestContext* current() {
    return rt::Runtime::in_fiber() ? static_cast<RequestContext*>(rt::fiber_local()) : nullptr;
  }

  // The thread that waits for the reply; 0 if that is unknown.
  std::int32_t thread() const { return thread_; }
  void set_thread(std::int32_t thread) { thread_ = thread; }

  // The thread that has made the call, which need not be waiting; 0 if that is unknown.
  std::int32_t caller() const { return caller_; }
  void set_caller(std::int32_t thread) { caller_ = thread; }
  // The process whose change the current fiber makes.
  static const ProcessRef& current_author() {
    static const ProcessRef kUnidentified;
    const RequestContext* request = current();
    return request ? request->author_ : kUnidentified;
  }
  void set_author(ProcessRef process) { author_ = std::move(process); }

  // The reply carries a cache timeout, which was computed just now.
  void note_timeout() {
    if (!first_timeout_) first_timeout_ = rt::now();
  }
  void note_cached_attributes(Ino ino) {
    note_timeout();
    attributes_.push_back(ino);
  }
  std::optional<Time> first_timeout() const { return first_timeout_; }
  std::span<const Ino> cached_attributes() const {
    return {attributes_.data(), attributes_.size()};
  }
  // The reply was sent, or was discarded for a retry.
  void clear_timeouts() {
    first_timeout_.reset();
    attributes_.clear();
  }

  // The reply reports a pending error of this handle.
  void note_reported_error(Handle handle) { reported_.push_back(handle); }
  std::vector<Handle> take_reported_errors() { return std::exchange(reported_, {}); }

 private:
  static constexpr std::size_t kInlineInodes = 256;  // covers a READDIRPLUS reply of 32 KiB

  void*& slot_;
  void* const outer_;
  std::int32_t thread_ = 0, caller_ = 0;
  ProcessRef author_;
  std::optional<Time> first_timeout_;
  boost::container::small_vector<Ino, kInlineInodes> attributes_;
  std::vector<Handle> reported_;
};

}  // namespace etcfs::fs
