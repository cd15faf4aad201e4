#include "fuse/tracking/request_tracker.h"

#include <algorithm>
#include <cstring>
#include <numeric>
#include <utility>

#include "base/log.h"
#include "base/metrics.h"
#include "fuse/protocol.h"

namespace etcfs::fuse {

struct OperationKind {
  metrics::Histogram histogram = metrics::Histogram::kFuseOther;
  metrics::Histogram group = metrics::Histogram::kOther;
  std::size_t name_offset = SIZE_MAX;  // of a file name in the arguments

  bool is_blocking_lock() const { return histogram == metrics::Histogram::kFuseSetlkw; }
};

namespace {

// By opcode. Entry 0 stands for the unknown ones.
constexpr auto kKinds = [] {
  using enum metrics::Histogram;
  std::array<OperationKind, kOpStatx + 1> kinds{};
  kinds[FUSE_LOOKUP] = {kFuseLookup, kLookup, 0};
  kinds[FUSE_GETATTR] = {kFuseGetattr, kGetattr};
  kinds[kOpStatx] = {kFuseStatx, kGetattr};
  kinds[FUSE_SETATTR] = {kFuseSetattr, kSetattr};
  kinds[FUSE_READLINK] = {kFuseReadlink, kOther};
  kinds[FUSE_SYMLINK] = {kFuseSymlink, kCreate, 0};
  kinds[FUSE_MKNOD] = {kFuseMknod, kCreate, sizeof(fuse_mknod_in)};
  kinds[FUSE_MKDIR] = {kFuseMkdir, kCreate, sizeof(fuse_mkdir_in)};
  kinds[FUSE_UNLINK] = {kFuseUnlink, kUnlink, 0};
  kinds[FUSE_RMDIR] = {kFuseRmdir, kUnlink, 0};
  kinds[FUSE_RENAME] = {kFuseRename, kRename, sizeof(fuse_rename_in)};
  kinds[FUSE_RENAME2] = {kFuseRename, kRename, sizeof(fuse_rename2_in)};
  kinds[FUSE_LINK] = {kFuseLink, kCreate, sizeof(fuse_link_in)};
  kinds[FUSE_OPEN] = {kFuseOpen, kOpen};
  kinds[FUSE_CREATE] = {kFuseCreate, kCreate, sizeof(fuse_create_in)};
  kinds[FUSE_TMPFILE] = {kFuseTmpfile, kCreate};
  kinds[FUSE_READ] = {kFuseRead, kRead};
  kinds[FUSE_WRITE] = {kFuseWrite, kWrite};
  kinds[FUSE_FLUSH] = {kFuseFlush, kRelease};
  kinds[FUSE_RELEASE] = {kFuseRelease, kRelease};
  kinds[FUSE_FSYNC] = {kFuseFsync, kFsync};
  kinds[FUSE_SYNCFS] = {kFuseSyncfs, kFsync};
  kinds[FUSE_STATFS] = {kFuseStatfs, kOther};
  kinds[FUSE_SETXATTR] = {kFuseSetxattr, kOther};
  kinds[FUSE_GETXATTR] = {kFuseGetxattr, kOther};
  kinds[FUSE_LISTXATTR] = {kFuseListxattr, kOther};
  kinds[FUSE_REMOVEXATTR] = {kFuseRemovexattr, kOther};
  kinds[FUSE_OPENDIR] = {kFuseOpendir, kOpen};
  kinds[FUSE_READDIR] = {kFuseReaddir, kReaddir};
  kinds[FUSE_READDIRPLUS] = {kFuseReaddirplus, kReaddir};
  kinds[FUSE_RELEASEDIR] = {kFuseReleasedir, kRelease};
  kinds[FUSE_FSYNCDIR] = {kFuseFsyncdir, kFsync};
  kinds[FUSE_GETLK] = {kFuseGetlk, kLock};
  kinds[FUSE_SETLK] = {kFuseSetlk, kLock};
  kinds[FUSE_SETLKW] = {kFuseSetlkw, kLock};
  kinds[FUSE_IOCTL] = {kFuseIoctl, kOther};
  kinds[FUSE_FALLOCATE] = {kFuseFallocate, kOther};
  kinds[FUSE_LSEEK] = {kFuseLseek, kOther};
  kinds[FUSE_COPY_FILE_RANGE] = {kFuseCopyFileRange, kOther};
  return kinds;
}();

constexpr metrics::Counter wait_counter(std::size_t cause) {
  return static_cast<metrics::Counter>(static_cast<std::size_t>(metrics::Counter::kWaitOther) +
                                       cause);
}
static_assert(wait_counter(rt::kWaitCauses - 1) == metrics::Counter::kWaitPeer);

std::string_view cause_name(std::size_t cause) {
  return metrics::definition(wait_counter(cause)).label_value();
}

// "lock:1200ms,etcd:3ms", longest first.
std::string describe(const rt::WaitAccount::Times& times) {
  std::array<std::size_t, rt::kWaitCauses> causes{};
  std::iota(causes.begin(), causes.end(), 0);
  std::sort(causes.begin(), causes.end(), [&](auto a, auto b) { return times[a] > times[b]; });
  std::string text;
  for (const std::size_t cause : causes)
    if (text.empty() || times[cause] >= 1ms)
      text +=
          fmt::format("{}{}:{}ms", text.empty() ? "" : ",", cause_name(cause), times[cause] / 1ms);
  return text;
}

}  // namespace

TrackedRequest::TrackedRequest(RequestTracker* tracker, std::span<const std::byte> request)
    : tracker_(tracker) {
  const auto& header = *reinterpret_cast<const fuse_in_header*>(request.data());
  const std::uint32_t opcode = header.opcode;
  if (!tracker || takes_no_reply(header)) return;
  kind_ = &kKinds[opcode < kKinds.size() ? opcode : 0];
  ino_ = to_ino(header.nodeid);
  pid_ = header.pid;
  if (kind_->name_offset < request.size() - sizeof header) {
    const auto name = request.subspan(sizeof header + kind_->name_offset);
    name_size_ =
        ::strnlen(reinterpret_cast<const char*>(name.data()), std::min(name.size(), name_.size()));
    std::memcpy(name_.data(), name.data(), name_size_);
  }
  tracker->list_for(*this).push_back(*this);
}

TrackedRequest::~TrackedRequest() {
  if (is_linked()) tracker_->finish(*this);
}

RequestTracker::RequestTracker(Nanos slow_threshold, std::function<std::string(Ino)> path_of,
                               std::function<std::string_view()> node_state)
    : threshold_(slow_threshold),
      path_of_(std::move(path_of)),
      node_state_(std::move(node_state)) {}

RequestTracker::List& RequestTracker::list_for(const TrackedRequest& request) {
  return request.kind_->is_blocking_lock() ? lock_calls_ : requests_;
}

void RequestTracker::finish(TrackedRequest& request) {
  list_for(request).erase(List::s_iterator_to(request));
  const Time now = rt::now();
  const Nanos duration = now - request.account_.begin();
  metrics::observe(request.kind_->histogram, duration);
  metrics::observe(request.kind_->group, duration);
  if (request.kind_->is_blocking_lock()) return;
  const auto times = request.account_.times(now);
  for (std::size_t cause = 0; cause < times.size(); ++cause)
    if (times[cause] > 0s) metrics::add(wait_counter(cause), times[cause].count());
  if (is_slow(duration)) log_slow("slow operation", request, now);
}

void RequestTracker::log_stuck_requests() {
  const Time now = rt::now();
  close_expired_window(now);
  for (TrackedRequest& request : requests_) {
    const Nanos age = now - request.account_.begin();
    if (!is_slow(age)) break;
    if (age >= 2 * request.reported_at_) log_slow("slow operation still running", request, now);
  }
}

void RequestTracker::log_slow(std::string_view message, TrackedRequest& request, Time now) {
  if (std::exchange(request.reported_at_, now - request.account_.begin()) == 0s)
    metrics::add(metrics::Counter::kSlowOperations);
  close_expired_window(now);
  if (lines_in_window_ == 0) window_end_ = now + kLogWindow;
  if (++lines_in_window_ > kLinesPerWindow) return;
  const RequestReport slow = report(request, now);
  // The path comes last, so that a file name cannot pass for other fields.
  ETCFS_LOG_WARN(message, log::field("operation", slow.operation),
                 log::field("duration_ms", slow.duration / 1ms),
                 log::field("waited_for", describe(request.account_.times(now))),
                 log::field("state", node_state_()), log::field("pid", slow.pid),
                 log::field("ino", slow.ino.v), log::field("path", slow.path));
}

void RequestTracker::close_expired_window(Time now) {
  if (now < window_end_) return;
  if (lines_in_window_ > kLinesPerWindow)
    ETCFS_LOG_WARN("slow operation lines suppressed",
                   log::field("count", lines_in_window_ - kLinesPerWindow));
  lines_in_window_ = 0;
}

RequestReport RequestTracker::report(const TrackedRequest& request, Time now) const {
  std::string path = path_of_(request.ino_);
  if (request.name_size_ > 0)
    path.append(path == "/" ? "" : "/").append(request.name_.data(), request.name_size_);
  const rt::WaitCause cause = request.account_.cause();
  const bool queued = request.kind_->is_blocking_lock() && cause == rt::WaitCause::kOther;
  return {.operation = metrics::definition(request.kind_->histogram).label_value(),
          .ino = request.ino_,
          .path = std::move(path),
          .pid = request.pid_,
          .duration = now - request.account_.begin(),
          .waiting_for = queued ? "advisory_lock" : cause_name(static_cast<std::size_t>(cause))};
}

Nanos RequestTracker::oldest_age() const {
  return requests_.empty() ? Nanos(0) : rt::now() - requests_.front().account_.begin();
}

std::vector<RequestReport> RequestTracker::oldest(std::size_t limit) const {
  std::vector<RequestReport> reports;
  const Time now = rt::now();
  for (const List* list : {&requests_, &lock_calls_})
    for (auto it = list->begin(); it != list->end() && reports.size() < limit; ++it)
      reports.push_back(report(*it, now));
  return reports;
}

}  // namespace etcfs::fuse
