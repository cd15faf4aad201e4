#include "fuse/standby/standby.h"

#include <unistd.h>

#include <cerrno>
#include <utility>

#include "fuse/caller_info.h"
#include "fuse/kill_watch.h"
#include "fuse/notifier.h"

namespace etcfs::fuse {

Standby::Standby(int fd, int request_journal, fs::MountSummary summary, const fs::Legacy& legacy)
    : fd_(fd), summary_(std::move(summary)), journal_(request_journal, fd), checker_(500ms, [this] {
        std::erase_if(waiting_, [this](Slot slot) { return release_if_dying(slot); });
      }) {
  for (const fs::Effect& effect : legacy.effects) applied_.insert(effect.request);
  for (const fs::LockOwner& owner : legacy.lock_owners) lock_owners_.insert(owner.owner);
  rt::Runtime::current().add_poll(fd_, [this] { read_request(); });
  for (const Slot slot : journal_.take_unanswered()) attend(slot);
}

Standby::~Standby() { stop_reading(); }

void Standby::stop_reading() {
  if (std::exchange(reading_, false)) rt::Runtime::current().remove_poll(fd_);
}

void Standby::read_request() {
  const Slot slot = journal_.acquire();
  slot.set_payload_position(std::nullopt);
  const ssize_t bytes = ::read(fd_, slot.data(), kRequestBufferBytes);
  if (bytes >= static_cast<ssize_t>(sizeof(fuse_in_header))) return attend(slot);
  if (bytes >= 0 || (errno != EAGAIN && errno != EINTR && errno != ENOENT)) stop_reading();
  journal_.release(slot);
}

void Standby::attend(Slot slot) {
  const fuse_in_header& request = slot.header();
  if (const auto reply = reply_to_probe(request, summary_)) {
    send_reply(fd_, request.unique, reply->error, std::as_bytes(std::span(reply->payload)));
    journal_.release(slot);
  } else if (takes_no_reply(request)) {
    journal_.release(slot);
  } else if (!needs_handler(request) && !release_if_dying(slot)) {
    waiting_.push_back(slot);
  }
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

bool Standby::release_if_dying(Slot slot) {
  const fuse_in_header& request = slot.header();
  const auto tid = static_cast<std::int32_t>(request.pid);
  if (!is_dying(tid) && !(request.opcode == FUSE_FLUSH && is_exiting(tid))) return false;
  send_reply(fd_, request.unique, EINTR, {});
  journal_.release(slot);
  return true;
}

}  // namespace etcfs::fuse
