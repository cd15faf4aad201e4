#include "fuse/standby/standby.h"

#include <unistd.h>

#include <cerrno>
#include <utility>

#include "fuse/caller_info.h"
#include "fuse/kill_watch.h"
#include "fuse/notifier.h"

namespace etcfs::fuse {

Standby::Standby(int fd, fs::MountSummary summary, const fs::Legacy& legacy)
    : fd_(fd), summary_(std::move(summary)), buffer_(kRequestBufferBytes), checker_(500ms, [this] {
        std::erase_if(waiting_,
                      [this](const Waiting& request) { return release_if_dying(request); });
      }) {
  for (const fs::Effect& effect : legacy.effects) applied_.insert(effect.request);
  for (const fs::LockOwner& owner : legacy.lock_owners) lock_owners_.insert(owner.owner);
  rt::Runtime::current().add_poll(fd_, [this] { read_request(); });
  notify_resend(fd_);  // what earlier processes have read
}

Standby::~Standby() { stop_reading(); }

void Standby::stop_reading() {
  if (std::exchange(reading_, false)) rt::Runtime::current().remove_poll(fd_);
}

void Standby::read_request() {
  const ssize_t bytes = ::read(fd_, buffer_.data(), buffer_.size());
  if (bytes < 0 && (errno == EAGAIN || errno == EINTR || errno == ENOENT)) return;
  if (bytes < static_cast<ssize_t>(sizeof(fuse_in_header))) return stop_reading();
  const auto& request = *reinterpret_cast<const fuse_in_header*>(buffer_.data());
  if (const auto reply = reply_to_probe(request, summary_))
    return send_reply(fd_, request.unique, reply->error, std::as_bytes(std::span(reply->payload)));
  if (needs_handler(request)) return;
  const Waiting waiting{request.unique, static_cast<std::int32_t>(request.pid),
                        request.opcode == FUSE_FLUSH};
  if (!release_if_dying(waiting)) waiting_.push_back(waiting);
}

// A request that is answered here never reaches a handler, so it must have nothing to release.
bool Standby::needs_handler(const fuse_in_header& request) const {
  switch (request.opcode) {
    case FUSE_RELEASE:
    case FUSE_RELEASEDIR:
      return true;
    case FUSE_FLUSH:
      return lock_owners_.contains(
          reinterpret_cast<const fuse_flush_in*>(&request + 1)->lock_owner);
    case FUSE_SETLK:
    case FUSE_SETLKW:
      return lock_owners_.contains(reinterpret_cast<const fuse_lk_in*>(&request + 1)->owner);
    default:
      return !can_abandon(request) || applied_.contains(request.unique & ~kResent);
  }
}

bool Standby::release_if_dying(const Waiting& request) const {
  if (!is_dying(request.tid) && !(request.closes && is_exiting(request.tid))) return false;
  send_reply(fd_, request.unique, EINTR, {});
  return true;
}

}  // namespace etcfs::fuse
