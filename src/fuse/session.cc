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
#include "fuse/protocol.h"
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

// The argument of an older kernel is shorter.
fuse_init_in init_argument(std::span<const std::byte> request) {
  const std::span<const std::byte> sent = request.subspan(sizeof(fuse_in_header));
  fuse_init_in in{};
  std::memcpy(&in, sent.data(), std::min(sizeof in, sent.size()));
  return in;
}

bool is_direct_io(const fuse_in_header& header) {
  if (header.opcode == FUSE_READ) return fuse::argument<fuse_read_in>(header).flags & O_DIRECT;
  return header.opcode == FUSE_WRITE && (fuse::argument<fuse_write_in>(header).flags & O_DIRECT);
}

}  // namespace

bool Session::Impl::reply(std::uint64_t unique, int error, ReplyParts payload) {
  const rt::NoBlockScope no_block;
  if (error == EIO) metrics::add(metrics::Counter::kIoErrors);
  if (error == EDQUOT) metrics::add(metrics::Counter::kRefusedByQuota);
  if (error == ENOSPC) metrics::add(metrics::Counter::kRefusedForSpace);
  if (options.memory) options.memory->commit();  // all that has led to this answer
  if (options.die_one_in && runtime.random_below(options.die_one_in) == 0) ::raise(SIGKILL);
  const bool taken = send_reply_parts(fd, unique, error, payload);
  if (fs) fs->answered(unique & ~kResent);
  if (options.losses) options.losses->reply_sent();
  return taken;
}

// An ending session leaves requests unanswered, DESTROY among them. They stay in the journal.
void Session::Impl::release(const RequestBuffer& buffer) {
  if (buffer.touched) touched_slots--;
  if (!gone && !stopping) journal->release(buffer.slot);
}

// Starts the requests that earlier processes left unanswered.
void Session::Impl::resume_mount() {
  kernel = features_of(init_argument(inherited_init));
  if (options.memory) keep_init(*options.memory, inherited_init.data(), inherited_init.size());
  ready = true;
  for (const RequestJournal::Slot slot : journal->take_unanswered()) {
    write_order.add(slot.header());
    group.spawn([this, slot] {
      RequestBuffer buffer{.slot = slot, .replayed = true};
      serve_in_order(buffer, slot.header().len);
      release(buffer);
    });
  }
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
    buffer.staged = true;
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
    buffer.staged = false;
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
    write_order.add(buffer.slot.header());
    await_turn(buffer);
    serve_in_order(buffer, bytes);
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
  wake_reader();
  fair_share.wait_for_turn(header.nodeid);
}

void Session::Impl::serve_in_order(RequestBuffer& buffer, std::size_t bytes) {
  const fuse_in_header& header = buffer.slot.header();
  serve(buffer, bytes);
  if (write_order.remove(header)) failed_writers.insert(fuse::argument<fuse_write_in>(header).fh);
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
  if (header.opcode == FUSE_INIT) return answer_init({buffer, bytes});
  if (header.opcode == FUSE_INTERRUPT)
    return kill_watch.interrupt(fuse::argument<fuse_interrupt_in>(header).unique);
  if (answer_search(header) || answer_refusal(header)) return;
  const TrackedRequest tracked(options.tracker, {buffer, bytes});
  handle(request);
}

void Session::Impl::answer_init(std::span<const std::byte> request) {
  const std::uint64_t unique = reinterpret_cast<const fuse_in_header*>(request.data())->unique;
  const fuse_init_in in = init_argument(request);
  std::optional<fuse_init_out> out = init_reply(in, options);
  if (!out) {
    reply(unique, EPROTO, {});
    return end_connection("the kernel's FUSE protocol does not fit");
  }
  kernel = features_of(in);
  if (options.memory) keep_init(*options.memory, request.data(), request.size());
  const std::span<const std::byte> part = std::as_bytes(std::span(&*out, 1));
  reply(unique, 0, {&part, 1});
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
  if (impl_->fd >= 0) ::close(impl_->fd);
}

void Session::start(int fd, std::function<void()> gone) {
  ETCFS_ASSERT(impl_->fd < 0);
  impl_->fd = fd;
  impl_->on_gone = std::move(gone);
  impl_->journal.emplace(impl_->options.request_journal, fd);
  if (!impl_->inherited_init.empty()) impl_->resume_mount();
  impl_->runtime.add_poll(fd, [impl = impl_.get()] { impl->wake_reader(); });
  if (impl_->fs) impl_->fs->kernel_asks_again();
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
  if (s.fd < 0) return;
  if (!s.gone) s.runtime.remove_poll(s.fd);
  for (Impl::Worker* worker : std::exchange(s.idle, {})) {
    worker->woken = true;
    s.runtime.unpark(worker->fiber);
    s.readers++;
  }
  s.group.wait();
  ::close(std::exchange(s.fd, -1));
}

}  // namespace etcfs::fuse
