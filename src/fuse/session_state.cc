// Requests where the Filesystem cannot be asked: it ends, it is not there yet, or its epoch is
// over.
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>

#include "base/log.h"
#include "fs/durability/loss_ledger.h"
#include "fs/lifecycle/request_context.h"
#include "fuse/barrier/sync_barrier.h"
#include "fuse/holders/lock_holders.h"
#include "fuse/notifier.h"
#include "fuse/ops.h"
#include "fuse/reply.h"
#include "fuse/request.h"
#include "fuse/session_impl.h"
#include "fuse/standby/probes.h"
#include "rt/wait_account.h"

namespace etcfs::fuse {
namespace {
// With a Filesystem that is being abandoned.
constexpr Nanos kCutPatience = std::chrono::seconds(1);
constexpr Nanos kLookAtCaller =
    std::chrono::seconds(1);  // is the process of a request being killed?
}  // namespace

// Answers in place of fs where that is what it is for; true if so.
bool Session::Impl::answer_refusal(const fuse_in_header& header) {
  const bool mapped = stale_pages && is_mapped_write(header);
  if (!refusal && !mapped) return false;
  if (takes_no_reply(header)) return false;
  if (!failed || !answer_paused(header)) reply_raw(header, errno_of(refusal.value_or(Reason::kIo)));
  return true;
}

// The FLUSH of a borrowed descriptor must not consume the error that its process has yet to get.
bool Session::Impl::answer_search(const fuse_in_header& header) {
  if (header.opcode == FUSE_IOCTL && argument<fuse_ioctl_in>(header).cmd == kHandleIoctl) {
    searching.insert(header.pid);
    const struct {
      fuse_ioctl_out header;
      fs::Handle handle;
    } out{{}, argument<fuse_ioctl_in>(header).fh};
    reply_raw(header, 0, std::as_bytes(std::span(&out, 1)));
    return true;
  }
  const bool test = header.opcode == FUSE_GETLK;
  if ((!test && header.opcode != FUSE_FLUSH) || !searching.contains(header.pid)) return false;
  if (::syscall(SYS_tgkill, ::getpid(), header.pid, 0) != 0) {  // not a thread of this process
    searching.erase(header.pid);
    return false;
  }
  if (test) {
    const fuse_lk_out out = to_lk_out(owner_as_lock(argument<fuse_lk_in>(header).owner));
    reply_raw(header, 0, std::as_bytes(std::span(&out, 1)));
  } else {
    reply_raw(header, 0);
  }
  return true;
}

// A read-only mount allows locks and syncs. Control requests check the mount themselves.
static bool needs_writable_mount(const fuse_in_header& header) {
  for (const std::uint32_t allowed : {FUSE_SETLK, FUSE_SETLKW, FUSE_FSYNC, FUSE_FSYNCDIR, FUSE_IOCTL})
    if (header.opcode == allowed) return false;
  return is_change(header);
}

// Blocks.
bool Session::Impl::answer_barred(const fuse_in_header& header) {
  if (options.refuses_changes && needs_writable_mount(header)) {
    reply_raw(header, EROFS);
    return true;
  }
  if (!options.holders || !options.holders->active() || !is_change(header)) return false;
  if (is_mapped_write(header) || !options.holders->bars(static_cast<int>(header.pid))) return false;
  refuse_change(header);
  return true;
}

// Blocks.
void Session::Impl::refuse_change(const fuse_in_header& header) {
  if (fs && !paused) {
    handling++;
    note_refused(*fs, header);
    if (--handling == 0) handled.notify_all();
  }
  reply_raw(header, EIO);
}

// For a call that has waited for a rejoin. Blocks.
bool Session::Impl::answer_overtaken(const fuse_in_header& header) {
  const Result<bool> overtaken = LateCalls::is_overtaken(*fs, header);
  if (overtaken ? !*overtaken : overtaken.error() == Reason::kFenced) return false;
  if (overtaken)
    ETCFS_LOG_WARN(
        "refused a call that has waited for the rejoin: another node has changed the file",
        log::field("pid", header.pid), log::field("ino", to_ino(header.nodeid).v));
  reply(header.unique, overtaken ? EIO : errno_of(overtaken.error()), {});
  return true;
}

void Session::Impl::reply_raw(const fuse_in_header& header, int error,
                              std::span<const std::byte> payload) {
  if (error != 0 && options.losses && is_mapped_write(header))
    options.losses->record_refused_pages(to_ino(header.nodeid));
  send_reply(fd, header.unique, error, payload);
}

// While there is no Filesystem to ask. What is answered here is answered in every state.
bool Session::Impl::answer_paused(const fuse_in_header& header) {
  if (const auto reply = reply_to_probe(header, current_summary())) {
    reply_raw(header, reply->error, std::as_bytes(std::span(reply->payload)));
    return true;
  }
  // Pages that a mapping made dirty in the epoch that is over; their invalidation waits for this.
  if (is_mapped_write(header)) {
    reply_raw(header, EIO);
    return true;
  }
  return false;
}

// What has not begun yet is not begun for a process that is being killed: others may have written
// since.
bool Session::Impl::answer_dying(const fuse_in_header& header) {
  if (is_close(header) || !is_dying(static_cast<std::int32_t>(header.pid))) return false;
  reply_raw(header, EINTR);
  return true;
}

// Waits for the next Filesystem. False: it has been answered otherwise.
bool Session::Impl::keep(const fuse_in_header& header) {
  const auto* arg = reinterpret_cast<const std::byte*>(&header + 1);
  if (!fs) {
    // Nobody needs to know any more which pages it has locked.
  } else if (header.opcode == FUSE_READ) {
    const auto& in = *reinterpret_cast<const fuse_read_in*>(arg);
    fs->keep_locked({to_ino(header.nodeid), in.offset, in.size, false,
                     (in.read_flags & FUSE_READ_LOCKOWNER) != 0});
  } else if (header.opcode == FUSE_WRITE) {
    const auto& in = *reinterpret_cast<const fuse_write_in*>(arg);
    fs->keep_locked({to_ino(header.nodeid), in.offset, in.size, true, false});
  }
  const std::uint64_t before = tenure;
  const Time begin = runtime.now();
  // Until it is answered the kernel writes none of the file's mapped pages back, and so drops none.
  const bool cuts = header.opcode == FUSE_SETATTR &&
                    (reinterpret_cast<const fuse_setattr_in*>(arg)->valid & FATTR_SIZE) != 0;
  const rt::WaitScope wait_scope(rt::WaitCause::kRejoin);
  while (tenure == before && !refusal && !stopping && !gone)
    if (resumed.wait_until(runtime.now() + kLookAtCaller)) {
      continue;
    } else if (answer_dying(header)) {
      return false;
    } else if (cuts && fs && tenure == before && runtime.now() - begin >= kCutPatience) {
      reply_raw(header, EIO);
      return false;
    } else if (!is_close(header) && options.soft > Nanos{0} &&
               runtime.now() - begin >= options.soft) {
      reply_raw(header, errno_of(Reason::kTimeout));
      return false;
    }
  if (answer_refusal(header) || stopping || gone) return false;
  if (!fail_kept_changes || !is_change(header)) return true;
  refuse_change(header);
  return false;
}

// All that a Filesystem answers. What it could not begin, because its epoch was over, the next one
// does.
void Session::Impl::handle(RequestBuffer& request) {
  const fuse_in_header& header = request.slot.header();
  const bool plain = takes_no_reply(header);
  if (!is_mapped_write(header))  // any process may have changed those pages
    fs::RequestContext::current()->set_caller(static_cast<std::int32_t>(header.pid));
  KillWatch::Watched watched(kill_watch, header);
  const std::uint64_t resumes_at_arrival = resumes;
  watched.wait_for_abandoned();
  for (;;) {
    if (paused && !plain && (answer_paused(header) || !keep(header) || answer_dying(header)))
      return;
    const bool served =
        header.opcode == FUSE_READ || header.opcode == FUSE_WRITE || is_probe(header);
    if (stale_pages && !plain && !served && (!keep(header) || answer_dying(header))) return;
    if (answer_barred(header)) return;
    if (paused && !plain) continue;
    if (!write_order.has_turn(header)) {  // a pause ends this wait, so that keep() sees each part
      write_order.wait();
      continue;
    }
    if (header.opcode == FUSE_RELEASE && options.holders)
      options.holders->note_closed(argument<fuse_release_in>(header).fh);
    const std::uint64_t before = tenure;
    handling++;
    if (fs && options.barrier) fs->set_synchronous(!options.barrier->is_armed());
    const bool done = fs && answer_again(*fs, options.memory, fd, header);
    // Read by a process that died before it had begun with it. Who waits for a lock may stand in
    // the file's list since then: only the handler takes him out.
    const bool locks = header.opcode == FUSE_SETLK || header.opcode == FUSE_SETLKW;
    const bool repeated = request.replayed || (header.unique & kResent) != 0;
    const bool left = !done && !locks && repeated && answer_dying(header);
    if (fs && follows_earlier_replies(header)) fs->asked_by(static_cast<std::int32_t>(header.pid));
    const bool waited = repeated || resumes != resumes_at_arrival;
    const bool late = fs && !plain && (waited || late_calls.has_thread_of(header));
    const bool refused = late && !done && !left && answer_overtaken(header);
    Request req(*this, header, watched, request.staged ? &request.written : nullptr);
    if (!done && !left && !refused) dispatch(req);
    const bool over = req.must_repeat();
    if (late && !over) late_calls.note_served(header);
    if (watched.abandoned() && !over && file_changed_by(header) != Ino{})
      fs->invalidate_kernel_copy(file_changed_by(header));
    if (--handling == 0) handled.notify_all();
    if (!over) return;
    if (watched.abandoned() && locks) return;  // the locks of that epoch are gone
    if (tenure == before && (answer_paused(header) || !keep(header))) return;
    if (answer_dying(header)) return;
  }
}

void Session::pause() {
  Impl& s = *impl_;
  s.summary = s.current_summary();
  s.paused = true;
  s.write_order.wake();
  s.handled.wait([&s] { return s.handling == 0; });
}

fs::MountSummary Session::summary() const { return impl_->current_summary(); }

void Session::forget_filesystem() { impl_->fs = nullptr; }

void Session::fail() {
  impl_->failed = true;
  refuse(Reason::kIo);
}

bool Session::is_closing(fs::Handle handle) const { return impl_->kill_watch.is_closing(handle); }

void Session::resume(fs::Filesystem& fs, bool fail_changes) {
  impl_->fail_kept_changes = fail_changes;
  impl_->fs = &fs;
  impl_->resumes++;
  impl_->tenure++;
  impl_->paused = false;
  fs.kernel_asks_again();
  impl_->resumed.notify_all();
}

void Session::hold_unmount(bool hold) {
  Impl& s = *impl_;
  s.hold_destroy = hold;
  if (hold || !s.destroy || s.fd < 0) return;
  s.reply_raw(*s.destroy, 0);
  s.destroy.reset();
}

void Session::refuse(Reason reason) {
  impl_->refusal = reason;
  impl_->resumed.notify_all();
}
void Session::pages_are_stale(bool stale) {
  impl_->stale_pages = stale;
  if (stale) return;
  impl_->tenure++;
  impl_->resumed.notify_all();
}

}  // namespace etcfs::fuse
