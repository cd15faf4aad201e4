// Tracks the FUSE requests in flight, for the latency metrics, the slow-operation log and
// etcfsctl top. A request that is not slow costs no lock and no allocation.
#pragma once

#include <boost/intrusive/list.hpp>
#include <functional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "rt/wait_account.h"

namespace etcfs::fuse {

class RequestTracker;
struct OperationKind;

struct RequestReport {
  std::string_view operation;
  Ino ino;           // of the directory, if the operation takes a name
  std::string path;  // arbitrary bytes
  std::uint32_t pid = 0;
  Nanos duration{};
  std::string_view waiting_for;
};

// Lives on the stack of the fiber that handles the request.
class TrackedRequest : public boost::intrusive::list_base_hook<> {
 public:
  // `tracker` may be null. `request` starts with a fuse_in_header and is not used after the call.
  TrackedRequest(RequestTracker* tracker, std::span<const std::byte> request);
  ~TrackedRequest();

 private:
  friend class RequestTracker;

  RequestTracker* const tracker_;
  const OperationKind* kind_ = nullptr;
  rt::WaitAccount account_;
  Ino ino_;
  std::uint32_t pid_ = 0;
  Nanos reported_at_{};  // its age at the last report as slow
  std::size_t name_size_ = 0;
  std::array<char, 255> name_;
};

class RequestTracker {
 public:
  static constexpr unsigned kLinesPerWindow = 20;
  static constexpr Nanos kLogWindow = 30s;

  // A threshold of 0 turns the log off. The callbacks must not block.
  RequestTracker(Nanos slow_threshold, std::function<std::string(Ino)> path_of,
                 std::function<std::string_view()> node_state);

  // Logs unfinished requests that have passed the threshold, or doubled their age since their last
  // line, and the number of suppressed lines. To be called periodically.
  void log_stuck_requests();

  std::size_t in_flight() const { return requests_.size() + lock_calls_.size(); }
  Nanos oldest_age() const;                                    // ignores blocking lock calls
  std::vector<RequestReport> oldest(std::size_t limit) const;  // blocking lock calls come last

 private:
  friend class TrackedRequest;
  using List = boost::intrusive::list<TrackedRequest>;  // oldest first

  List& list_for(const TrackedRequest& request);
  void finish(TrackedRequest& request);
  bool is_slow(Nanos duration) const { return threshold_ > 0s && duration >= threshold_; }
  void log_slow(std::string_view message, TrackedRequest& request, Time now);
  void close_expired_window(Time now);
  RequestReport report(const TrackedRequest& request, Time now) const;

  const Nanos threshold_;
  const std::function<std::string(Ino)> path_of_;
  const std::function<std::string_view()> node_state_;
  List requests_;
  List lock_calls_;  // F_SETLKW and flock wait as long as the application wants: never slow
  Time window_end_{};
  std::uint64_t lines_in_window_ = 0;  // including the suppressed ones
};

}  // namespace etcfs::fuse
