#include "fuse/kill_watch.h"

#include <fcntl.h>

#include <algorithm>
#include <utility>

namespace etcfs::fuse {
namespace {

// A request is abandoned at the second check that finds it.
constexpr Nanos kCheckInterval = 500ms;
constexpr std::size_t kMaxKilled = 256;

bool must_complete(const fuse_in_header& header) {
  return is_close(header) || header.opcode == FUSE_SETLK || header.opcode == FUSE_SETLKW;
}

}  // namespace

// The writeback of a mapping carries data that is already acknowledged, and an unmount ends the
// node.
bool can_abandon(const fuse_in_header& header) {
  if (header.opcode == FUSE_WRITE &&
      (argument<fuse_write_in>(header).write_flags & FUSE_WRITE_CACHE))
    return false;
  return header.pid != 0 && header.opcode != FUSE_DESTROY;
}

Ino file_changed_by(const fuse_in_header& header) {
  switch (header.opcode) {
    case FUSE_COPY_FILE_RANGE:
      return to_ino(argument<fuse_copy_file_range_in>(header).nodeid_out);
    case FUSE_OPEN:
      return (argument<fuse_open_in>(header).flags & O_TRUNC) ? to_ino(header.nodeid) : Ino{};
    case FUSE_WRITE:
    case FUSE_SETATTR:
    case FUSE_FALLOCATE:
      return to_ino(header.nodeid);
    default:
      return {};
  }
}

KillWatch::KillWatch(Kernel kernel)
    : kernel_(std::move(kernel)), checker_(kCheckInterval, [this] { check_all(); }) {}

// The kernel sends RELEASE only after the reply to FLUSH. A FLUSH may also come from the close of
// a duplicate, so it counts only if the caller is visible and the search has not found it.
bool KillWatch::is_closing(std::uint64_t handle) const {
  return std::any_of(requests_.begin(), requests_.end(), [&](const Watched* request) {
    const fuse_in_header& header = request->header_;
    if (header.opcode == FUSE_RELEASE) return argument<fuse_release_in>(header).fh == handle;
    return header.opcode == FUSE_FLUSH && header.pid != 0 &&
           argument<fuse_flush_in>(header).fh == handle;
  });
}

void KillWatch::interrupt(std::uint64_t unique) {
  for (Watched* request : requests_)
    if (request->header_.unique == unique) request->interrupted_ = true;
}

void KillWatch::check_all() {
  if (abandoned_ == 0) killed_.clear();
  for (Watched* request : requests_)
    if (std::exchange(request->seen_waiting_, true)) check(*request);
}

void KillWatch::check(Watched& request) {
  const fuse_in_header& header = request.header_;
  if (request.abandoned_ || !can_abandon(header)) return;
  const auto tid = static_cast<std::int32_t>(header.pid);
  if (!kernel_.is_dying(tid) && !(is_close(header) && kernel_.is_exiting(tid))) return;
  request.abandoned_ = true;
  ++abandoned_;
  if (!must_complete(header)) request.cancel_.cancel();
  std::erase(killed_, header.pid);
  killed_.push_back(header.pid);
  if (killed_.size() > kMaxKilled) killed_.pop_front();
  kernel_.reply_interrupted(header);
}

KillWatch::Watched::Watched(KillWatch& watch, const fuse_in_header& header)
    : watch_(watch), header_(header) {
  watch.requests_.push_back(this);
  if (std::count(watch.killed_.begin(), watch.killed_.end(), header.pid) > 0) watch.check(*this);
}

KillWatch::Watched::~Watched() {
  auto& requests = watch_.requests_;
  requests.erase(std::next(std::find(requests.rbegin(), requests.rend(), this)).base());
  if (!abandoned_) return;
  --watch_.abandoned_;
  watch_.finished_.notify_all();
}

// RELEASE also waits for abandoned I/O, which relies on the handle to keep its file.
void KillWatch::Watched::wait_for_abandoned() {
  if (watch_.abandoned_ == 0 || !must_complete(header_)) return;
  const auto precedes = [this](const Watched* other) {
    const fuse_in_header& earlier = other->header_;
    return other->abandoned_ && (header_.opcode == FUSE_RELEASE || must_complete(earlier)) &&
           (earlier.nodeid == header_.nodeid || file_changed_by(earlier) == to_ino(header_.nodeid));
  };
  const auto& requests = watch_.requests_;
  watch_.finished_.wait([&] {
    return std::none_of(requests.begin(), std::find(requests.begin(), requests.end(), this),
                        precedes);
  });
}

}  // namespace etcfs::fuse
