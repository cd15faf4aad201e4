#include "fuse/session.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/uio.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <optional>
#include <utility>
#include <vector>

#include "base/log.h"
#include "base/metrics.h"
#include "fs/durability/loss_ledger.h"
#include "fs/lifecycle/request_context.h"
#include "fuse/barrier/sync_barrier.h"
#include "fuse/init.h"
#include "fuse/notifier.h"
#include "fuse/ops.h"
#include "fuse/protocol.h"
#include "fuse/raw_ops.h"
#include "fuse/session_impl.h"
#include "fuse/tracking/request_tracker.h"

namespace etcfs::fuse {
namespace {

constexpr unsigned kSlicesBetweenYields = 4;  // requests that a fiber serves before others run
constexpr unsigned kProbeEvery = 32;          // served requests between looks for a second one
constexpr int kHintAfterHit = 8, kHintPerMiss = 8;
constexpr std::size_t kLargeWrite = kMaxTransfer / 2;
constexpr int kAfterLargeWrite = 8;  // requests
// A slot that gets such a payload is touched in full, and then needs no staging.
constexpr std::size_t kCostlyCopy = 32 * kKiB;
constexpr unsigned kMostTouchedSlots = 8;

// Maps each page for writing, and keeps its content.
void touch_pages(std::span<std::byte> memory) {
  constexpr std::size_t kSmallestPage = 4 * kKiB;
  volatile std::byte* const bytes = memory.data();
  for (std::size_t at = 0; at < memory.size(); at += kSmallestPage) bytes[at] = bytes[at];
  bytes[memory.size() - 1] = bytes[memory.size() - 1];
}

bool is_direct_io(const fuse_in_header& header) {
  if (header.opcode == FUSE_READ) return fuse::argument<fuse_read_in>(header).flags & O_DIRECT;
  return header.opcode == FUSE_WRITE && (fuse::argument<fuse_write_in>(header).flags & O_DIRECT);
}

void log_libfuse(fuse_log_level level, const char* format, va_list args) {
  char text[512];
  std::vsnprintf(text, sizeof text, format, args);
  std::string_view line(text);
  while (line.ends_with('\n')) line.remove_suffix(1);
  if (level <= FUSE_LOG_WARNING) {
    ETCFS_LOG_WARN("libfuse", log::field("says", line));
  } else {
    ETCFS_LOG_DEBUG("libfuse", log::field("says", line));
  }
}

}  // namespace

ssize_t Session::Impl::write_reply(int fd, iovec* iov, int count, void* userdata) {
  const rt::NoBlockScope no_block;
  // libfuse gives what fuse_session_new() got: the Context.
  auto& self = *static_cast<Impl*>(static_cast<Context*>(userdata));
  if (self.init && count == 2 && static_cast<fuse_out_header*>(iov[0].iov_base)->error == 0) {
    auto& out = *static_cast<fuse_init_out*>(iov[1].iov_base);
    complete_init(*self.init, self.options, out);
  }
  const auto& header = *static_cast<const fuse_out_header*>(iov[0].iov_base);
  if (self.swallow) return header.len;
  if (header.error == -EIO) metrics::add(metrics::Counter::kIoErrors);
  if (header.error == -EDQUOT) metrics::add(metrics::Counter::kRefusedByQuota);
  if (header.error == -ENOSPC) metrics::add(metrics::Counter::kRefusedForSpace);
  if (self.options.memory) self.options.memory->commit();  // all that has led to this answer
  if (self.options.die_one_in && self.runtime.random_below(self.options.die_one_in) == 0)
    ::raise(SIGKILL);
  const ssize_t written = ::writev(fd, iov, count);
  if (self.fs) self.fs->answered(header.unique & ~kResent);
  if (self.options.losses) self.options.losses->reply_sent();
  return written;
}

Result<void> Session::Impl::make_session() {
  fuse_lowlevel_ops ops{};
  add_namespace_ops(ops);
  add_attr_ops(ops);
  add_dir_ops(ops);
  add_file_ops(ops);
  add_ioctl_ops(ops);
  add_lock_ops(ops);
  add_raw_ops(ops);
  fuse_set_log_func(log_libfuse);
  char name[] = "etcfs";
  char* argv[] = {name, nullptr};
  fuse_args args = FUSE_ARGS_INIT(1, argv);
  session = fuse_session_new(&args, &ops, sizeof ops, static_cast<Context*>(this));
  fuse_opt_free_args(&args);
  if (!session) return Reason::kNoMemory;
  fuse_custom_io io{};
  io.writev = &Impl::write_reply;
  io.read = [](int from, void* into, size_t n, void*) { return ::read(from, into, n); };
  if (const int result = fuse_session_custom_io(session, &io, fd); result != 0) {
    fuse_session_destroy(std::exchange(session, nullptr));
    if (result == -ENOMEM) return Reason::kNoMemory;
    return Err(Reason::kNotSupported, "this libfuse was built without custom I/O");
  }
  return {};
}

// An ending session leaves requests unanswered, DESTROY among them. They stay in the journal.
void Session::Impl::release(const RequestBuffer& buffer) {
  if (buffer.touched) touched_slots--;
  if (!gone && !stopping) journal->release(buffer.slot);
}

// Repeats INIT for libfuse, and starts the requests that earlier processes left unanswered.
void Session::Impl::resume_mount() {
  RequestBuffer first{journal->acquire()};
  std::memcpy(first.data(), inherited_init.data(), inherited_init.size());
  swallow = true;
  serve(first, inherited_init.size());
  swallow = false;
  release(first);
  for (const RequestJournal::Slot slot : journal->take_unanswered())
    group.spawn([this, slot] {
      RequestBuffer buffer{.slot = slot, .replayed = true};
      written = nullptr;
      serve(buffer, slot.header().len);
      release(buffer);
    });
}

// The descriptor is readable (level-triggered: called again as long as nobody reads).
void Session::Impl::wake_reader() {
  if (readers > 0 || stopping || gone) return;
  readers++;
  if (!idle.empty()) {
    Worker* worker = idle.back();
    idle.pop_back();
    worker->woken = true;
    runtime.unpark(worker->fiber);
    return;
  }
  counters.fibers++;
  group.spawn([this] { work(); });
}

// Called as one of the readers, which it leaves; true: it is one again.
bool Session::Impl::wait_for_work(Worker& self) {
  readers--;
  if (stopping || gone || idle.size() >= options.idle_fibers) return false;
  self.woken = false;
  idle.push_back(&self);
  while (!self.woken) runtime.park();
  return !stopping && !gone;
}

// True if the next payload goes to `staging`, which must then outlive this process.
//
// The kernel fails a request with EIO if a SIGKILL is pending when it has to fault in a page of the
// destination. So requests are read only into memory that has been touched.
bool Session::Impl::stage_payload(RequestBuffer& buffer) {
  buffer.slot.set_payload_position(std::nullopt);
  const bool large_expected = writes_expected > 0;
  if (large_expected) writes_expected--;
  if (!options.memory || (buffer.touched && !large_expected)) return false;
  if (!staging) {
    block::Buffer fresh = block::Buffer::allocate(kMaxTransfer);
    if (!options.memory->has(fresh.data())) return false;
    touch_pages(fresh.span());
    staging = std::move(fresh);
  }
  buffer.slot.set_payload_position(options.memory->position(staging.data()));
  return true;
}

// What a large WRITE brings goes where the file can keep it. Any other request is put together
// again.
ssize_t Session::Impl::read_staged(RequestBuffer& buffer) {
  const iovec parts[] = {{buffer.data(), kWriteHead}, {staging.data(), staging.size()}};
  const ssize_t n = ::readv(fd, parts, 2);
  const std::size_t rest = std::max<ssize_t>(n, kWriteHead) - kWriteHead;
  if (rest >= kLargeWrite &&
      reinterpret_cast<const fuse_in_header*>(buffer.data())->opcode == FUSE_WRITE) {
    std::swap(buffer.written, staging);
    written = &buffer.written;
    return n;
  }
  if (rest >= kCostlyCopy && !buffer.touched && touched_slots < kMostTouchedSlots) {
    touch_pages({buffer.data(), kRequestBufferBytes});
    buffer.touched = true;
    touched_slots++;
  }
  std::memcpy(buffer.data() + kWriteHead, staging.data(), rest);
  buffer.slot.set_payload_position(std::nullopt);
  return n;
}

Session::Impl::Got Session::Impl::read_request(RequestBuffer& buffer, std::size_t& bytes) {
  for (;;) {
    counters.reads++;
    written = nullptr;
    const ssize_t n = stage_payload(buffer) ? read_staged(buffer)
                                            : ::read(fd, buffer.data(), kRequestBufferBytes);
    if (n >= static_cast<ssize_t>(sizeof(fuse_in_header))) {
      bytes = static_cast<std::size_t>(n);
      return Got::kRequest;
    }
    if (n == 0) {
      end_connection("closed");
      return Got::kGone;
    }
    if (n > 0) {
      ETCFS_LOG_ERROR("FUSE request is too short", log::field("bytes", n));
      end_connection("short request");
      return Got::kGone;
    }
    switch (errno) {
      case EAGAIN:
        counters.empty_reads++;
        return Got::kNothing;
      case EINTR:
      case ENOENT:
        continue;  // the request was taken back before we had it
      case ENODEV:
        end_connection("unmounted");
        return Got::kGone;
      case ECONNABORTED:
        end_connection("aborted");
        return Got::kGone;
      default:
        ETCFS_LOG_ERROR("reading the FUSE device failed",
                        log::field("error", std::strerror(errno)));
        end_connection("error");
        return Got::kGone;
    }
  }
}

void Session::Impl::work() {
  Worker self{runtime.self()};
  RequestBuffer buffer{journal->acquire()};
  for (unsigned served = 0;;) {
    std::size_t bytes = 0;
    const Got got = stopping || gone ? Got::kGone : read_request(buffer, bytes);
    if (got == Got::kGone) {
      readers--;
      break;
    }
    if (got == Got::kNothing) {
      more_hint = std::max(0, more_hint - kHintPerMiss);
      if (!wait_for_work(self)) break;
      served = 0;  // what comes now was not found by looking
      continue;
    }
    if (served > 0) more_hint = kHintAfterHit;
    readers--;
    await_turn(buffer);
    serve(buffer, bytes);
    readers++;
    served++;
    // Another fiber may have become the reader while this one waited. And where requests come one
    // by one, the second read that finds nothing is a wasted system call.
    const bool look = readers == 1 && (more_hint > 0 || counters.requests % kProbeEvery == 0);
    if (!look) {
      if (!wait_for_work(self)) break;
      served = 0;
    } else if (served % kSlicesBetweenYields == 0) {
      runtime.yield();
    }
  }
  release(buffer);
}

// A read that is not alone always waits, because those of one turn reach the device together.
void Session::Impl::await_turn(const RequestBuffer& buffer) {
  const fuse_in_header& header = buffer.slot.header();
  const bool contended = fair_share.note(header.nodeid);
  if (!is_direct_io(header)) return;
  const bool deep = header.opcode == FUSE_READ && handling > 0;
  if (!deep && !fair_share.has_waiters() && !(contended && more_hint > 0)) return;
  block::Buffer* const payload = written;
  wake_reader();
  fair_share.wait_for_turn(header.nodeid);
  written = payload;
}

void Session::Impl::serve(RequestBuffer& request, std::size_t bytes) {
  fs::RequestContext request_context;
  std::byte* const buffer = request.data();
  const auto& header = *reinterpret_cast<const fuse_in_header*>(buffer);
  counters.requests++;
  if (header.opcode == FUSE_WRITE && bytes >= kWriteHead + kLargeWrite)
    writes_expected = kAfterLargeWrite;
  if (header.opcode == FUSE_DESTROY) {
    if (options.barrier) options.barrier->note_unmount();
    if (hold_destroy)
      destroy = header;
    else
      reply_raw(header, 0);
    return end_connection("unmounted");
  }
  if (header.opcode == FUSE_SYNCFS && options.barrier) return reply_raw(header, ENOSYS);
  if (answer_search(header) || answer_refusal(header)) return;
  if (header.opcode != FUSE_INIT) {
    const TrackedRequest tracked(options.tracker, {buffer, bytes});
    handle(request, bytes);
    return;
  }
  fuse_init_in in{};
  std::memcpy(&in, buffer + sizeof header, std::min(sizeof in, bytes - sizeof header));
  init = in;
  kernel = features_of(in);
  if (options.memory) keep_init(*options.memory, buffer, bytes);
  fuse_buf buf{};
  buf.mem = buffer;
  buf.size = bytes;
  raw = buffer;
  fuse_session_process_buf(session, &buf);
  init.reset();
  if (fuse_session_exited(session))
    return end_connection("the kernel's FUSE protocol does not fit");
  ready = true;
  ready_changed.notify_all();
}

void Session::Impl::end_connection(std::string_view why) {
  if (gone) return;
  gone = true;
  runtime.remove_poll(fd);
  ETCFS_LOG_INFO("FUSE connection ended", log::field("why", why));
  for (Worker* worker : std::exchange(idle, {})) {
    worker->woken = true;
    runtime.unpark(worker->fiber);
    readers++;  // wait_for_work() made it none; its fiber ends without reading
  }
  ready_changed.notify_all();
  resumed.notify_all();
  const rt::NoBlockScope no_block;
  if (on_gone) on_gone();
}

Session::Session(rt::Runtime& runtime, fs::Filesystem& fs, SessionOptions options)
    : impl_(std::make_unique<Impl>(runtime, fs, options)) {}

Session::~Session() {
  if (impl_->session) fuse_session_destroy(impl_->session);
}

Result<void> Session::start(int fd, std::function<void()> gone) {
  ETCFS_ASSERT(impl_->fd < 0);
  impl_->fd = fd;
  impl_->on_gone = std::move(gone);
  if (Result<void> made = impl_->make_session(); !made) {
    ::close(fd);
    return made;
  }
  impl_->journal.emplace(impl_->options.request_journal, fd);
  if (!impl_->inherited_init.empty()) impl_->resume_mount();
  impl_->runtime.add_poll(fd, [impl = impl_.get()] { impl->wake_reader(); });
  if (impl_->fs) impl_->fs->kernel_asks_again();
  return {};
}

void Session::go_on(std::vector<std::byte> init) { impl_->inherited_init = std::move(init); }

bool Session::wait_ready(Time deadline) {
  return impl_->ready_changed.wait_until(deadline, [&] { return impl_->ready || impl_->gone; }) &&
         !impl_->gone;
}

const KernelFeatures& Session::kernel() const { return impl_->kernel; }
const Session::Counters& Session::counters() const { return impl_->counters; }
std::size_t Session::under_way() const { return impl_->handling; }
void Session::stop() {
  Impl& s = *impl_;
  s.stopping = true;
  s.resumed.notify_all();
  if (!s.session) return;
  if (!s.gone) s.runtime.remove_poll(s.fd);
  for (Impl::Worker* worker : std::exchange(s.idle, {})) {
    worker->woken = true;
    s.runtime.unpark(worker->fiber);
    s.readers++;
  }
  s.group.wait();
  fuse_session_destroy(std::exchange(s.session, nullptr));  // closes the descriptor
}

}  // namespace etcfs::fuse
