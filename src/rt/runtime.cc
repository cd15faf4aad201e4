#include <poll.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/random.h>
#include <time.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <thread>
#include <utility>

#include "base/resources.h"
#include "rt/fiber_local.h"
#include "rt/poll_writable.h"
#include "rt/post_fd.h"
#include "rt/runtime_impl.h"

namespace etcfs::rt {
namespace {

thread_local Runtime* t_current = nullptr;

constexpr Time kVirtualStart{std::chrono::seconds(1'000)};
constexpr std::int64_t kVirtualWallOffsetSec = 1'700'000'000;
constexpr std::size_t kBatch = 64;
constexpr Nanos kLongestWithoutPoll = std::chrono::milliseconds(1);
// A simulated run in which somebody yields in a loop would never see the time move: every so many
// resumptions cost a microsecond.
constexpr std::uint64_t kResumptionsPerMicrosecond = 1'000;
constexpr std::uint64_t kSchedulerStream = 0x5ced5ced5ced5cedull;

std::uint64_t os_seed() {
  std::uint64_t seed = 0;
  ETCFS_ASSERT(::getrandom(&seed, sizeof seed, 0) == sizeof seed);
  return seed;
}

timespec read_clock(clockid_t clock) {
  timespec ts{};
  ETCFS_ASSERT(::clock_gettime(clock, &ts) == 0);
  return ts;
}

epoll_event poll_event(int fd, std::uint32_t generation, std::uint32_t events) {
  epoll_event event{};
  event.events = events;
  event.data.u64 = static_cast<std::uint64_t>(generation) << 32 | static_cast<std::uint32_t>(fd);
  return event;
}

// epoll_pwait2() needs Linux 5.11, and some seccomp profiles forbid it. epoll_wait() counts in
// milliseconds, so the fallback waits in ppoll().
int wait_for_events(int epoll_fd, epoll_event* events, int capacity, const timespec* timeout) {
  thread_local bool has_pwait2 = true;
  if (has_pwait2) {
    const int n = ::epoll_pwait2(epoll_fd, events, capacity, timeout, nullptr);
    if (n >= 0 || errno == EINTR) return n;
    has_pwait2 = false;
  }
  if (timeout && (timeout->tv_sec != 0 || timeout->tv_nsec != 0)) {
    pollfd readable{epoll_fd, POLLIN, 0};
    if (const int n = ::ppoll(&readable, 1, timeout, nullptr); n <= 0) return n;
  }
  return ::epoll_wait(epoll_fd, events, capacity, timeout ? 0 : -1);
}

}  // namespace

Runtime::Impl::Impl(Runtime& r, Options o)
    : owner(r),
      options(o),
      stacks(o.stack_bytes),
      ready(o.simulated),
      ready_last(false),
      random(o.simulated ? o.seed : os_seed()),
      scheduler_random(o.seed ^ kSchedulerStream),
      virtual_now(kVirtualStart),
      awake(!o.simulated && o.keep_cpus_awake ? Awake::kDevice : nullptr),
      busy_poll(!o.simulated && o.keep_cpus_awake ? BusyPoll::kLoad : nullptr,
                std::thread::hardware_concurrency()) {
  if (options.simulated) return;
  epoll_fd = ::epoll_create1(EPOLL_CLOEXEC);
  event_fd = ::eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
  if (epoll_fd < 0 || event_fd < 0) out_of_resources("open enough files", errno);
  epoll_event event{};
  event.events = EPOLLIN | EPOLLET;  // edge-triggered: each write wakes, and nobody need read it
  event.data.u64 = 0;
  ETCFS_ASSERT(::epoll_ctl(epoll_fd, EPOLL_CTL_ADD, event_fd, &event) == 0);
}

Runtime::Impl::~Impl() {
  ETCFS_ASSERT(live == 0);
  if (epoll_fd >= 0) ::close(epoll_fd);
  if (event_fd >= 0) ::close(event_fd);
}

Fiber* Runtime::Impl::make(Group& group, std::function<void()> body) {
  Fiber* fiber;
  if (free_fibers.empty()) {
    fiber = &fibers.emplace_back();
  } else {
    fiber = free_fibers.back();
    free_fibers.pop_back();
  }
  fiber->id = next_id++;
  fiber->body = std::move(body);
  fiber->stack = stacks.take();
  fiber->group = &group;
  group.impl().add(fiber);
  live++;
  return fiber;
}

void Runtime::Impl::recycle(Fiber* fiber) {
  ETCFS_ASSERT(fiber->timer_index == kNoTimer && !fiber->waits_on);
  Group::Impl& group = fiber->group->impl();
  group.remove(fiber);
  stacks.give(fiber->stack);
  fiber->state = Fiber::State::kFree;
  fiber->started = fiber->ended = fiber->token = fiber->timed_out = fiber->killed = false;
  fiber->frozen = false;
  fiber->context = Context{};
  fiber->resumer = nullptr;
  fiber->exceptions = ExceptionState{};
  fiber->acquiring = nullptr;
  fiber->group = nullptr;
  fiber->stack = Stack{};
  free_fibers.push_back(fiber);
  live--;
  if (group.size > 0) return;
  for (Fiber* waiter : std::exchange(group.waiters, {})) wake(waiter);
}

void Runtime::Impl::make_ready(Fiber* fiber) {
  fiber->state = Fiber::State::kReady;
  ready.push(fiber);
}

void Runtime::Impl::wake(Fiber* fiber) {
  ETCFS_ASSERT(fiber->state == Fiber::State::kBlocked);
  fiber->waits_on = nullptr;
  timers.disarm(fiber);
  make_ready(fiber);
}

void Runtime::Impl::block() {
  ETCFS_ASSERT(current &&
               !current->killed);  // a blocking call outside any fiber, or while unwinding
  current->timed_out = false;
  current->state = Fiber::State::kBlocked;
  suspend();
}

bool Runtime::Impl::block_until(Time deadline) {
  ETCFS_ASSERT(current && !current->killed);
  timers.arm(current, deadline);
  block();
  return !current->timed_out;
}

void Runtime::Impl::detach(Fiber* fiber) {
  timers.disarm(fiber);
  if (fiber->state == Fiber::State::kReady) fiber->ready_in->remove(fiber);
  if (fiber->waits_on) std::erase(*fiber->waits_on, fiber);
  fiber->waits_on = nullptr;
  fiber->state = Fiber::State::kBlocked;
}

void Runtime::Impl::fire_timers(Time time) {
  while (!timers.empty() && timers.next() <= time) {
    Fiber* fiber = timers.pop();
    if (!std::exchange(fiber->frozen, false)) fiber->timed_out = true;
    if (fiber->waits_on) std::erase(*fiber->waits_on, fiber);
    fiber->waits_on = nullptr;
    make_ready(fiber);
  }
}

Time Runtime::Impl::now() const {
  if (options.simulated) return virtual_now;
  const timespec ts = read_clock(CLOCK_BOOTTIME);
  return Time{std::chrono::seconds(ts.tv_sec) + Nanos(ts.tv_nsec)};
}

void Runtime::Impl::run_posted() {
  if (!has_posted.load(std::memory_order_acquire)) return;
  {
    std::lock_guard lock(posted_mu);
    posted_batch.swap(posted);
    has_posted.store(false, std::memory_order_relaxed);
  }
  for (auto& fn : posted_batch) {
    fn();
    fn = nullptr;  // what it holds goes before the next one runs
  }
  posted_batch.clear();
}

// Nothing can run: looks for a while, where that pays, then sleeps.
void Runtime::Impl::idle() {
  const Time since = now();
  if (const Nanos patience = busy_poll.patience(since); patience > Nanos::zero()) {
    const Time until =
        timers.empty() ? since + patience : std::min(since + patience, timers.next());
    do {
      // The thread that gets the reply still sleeps, so its CPU must stay awake.
      if (has_posted.load(std::memory_order_acquire) || poll(/*may_block=*/false))
        return awake.woke(since);
    } while (now() < until);
  }
  poll(/*may_block=*/true);
  busy_poll.slept(now() - since);
}

// Waits until a descriptor is ready, a function is posted or the next timer is due; or only looks.
bool Runtime::Impl::poll(bool may_block) {
  if (holds) holds->before_poll(now());
  timespec timeout{};
  bool forever = false;
  if (may_block) {
    const Time limit = awake.held() ? awake.until() : Time::max();
    const Time next = timers.empty() ? limit : std::min(limit, timers.next());
    if (next == Time::max()) {
      forever = true;
    } else if (const Nanos left = next - now(); left > Nanos::zero()) {
      timeout.tv_sec = left / std::chrono::seconds(1);
      timeout.tv_nsec = (left % std::chrono::seconds(1)).count();
    }
    std::lock_guard lock(posted_mu);
    if (!posted.empty()) return true;
    sleeping = true;
  }
  epoll_event events[32];
  const int n = wait_for_events(epoll_fd, events, 32, forever ? nullptr : &timeout);
  ETCFS_ASSERT(n >= 0 || errno == EINTR);
  if (may_block) {
    {
      std::lock_guard lock(posted_mu);
      sleeping = false;
    }
    if (n > 0)
      awake.woke(now());
    else if (awake.held())
      awake.passed(now());
  }
  for (int i = 0; i < n; i++) {
    const std::uint64_t data = events[i].data.u64;
    if (data == 0) continue;  // the eventfd
    auto it = polls.find(static_cast<int>(data & 0xffffffff));
    if (it == polls.end() || it->second->generation != data >> 32) continue;  // removed meanwhile
    const std::shared_ptr<Poll> keep = it->second;
    keep->ready();
  }
  return n > 0;
}

void Runtime::Impl::run_daemon() {
  if (options.measure_holds) holds.emplace(now());
  std::size_t since_poll = 0;
  Time last_poll{};
  bool polled = true;
  bool looked = false;  // for the next of `ready_last`
  while (!stopping) {
    run_posted();
    const Time t = now();
    if (std::exchange(polled, false)) last_poll = t;
    if (!timers.empty()) fire_timers(t);
    if (ready.size() == 0) {
      if (stopping) break;
      if (ready_last.size() == 0) {
        idle();
      } else if (std::exchange(looked, !looked)) {
        resume(ready_last.pop_front());
        continue;
      } else {
        poll(/*may_block=*/false);  // what is new goes first, once for each of them
      }
      since_poll = 0;
      polled = true;
      continue;
    }
    bool overdue = false;  // a batch of fibers that each have much to do ends early
    for (std::size_t left = std::min(ready.size(), kBatch);
         left > 0 && !overdue && !stopping && ready.size() > 0; left--, since_poll++) {
      resume(ready.pop_front());
      overdue = now() - last_poll >= kLongestWithoutPoll;
    }
    if (since_poll >= kBatch || overdue) {
      if (looked && ready_last.size() > 0 && !stopping) resume(ready_last.pop_front());
      if (!polls.empty() || holds) poll(/*may_block=*/false);
      looked = ready_last.size() > 0;
      since_poll = 0;
      polled = true;
    }
  }
}

bool Runtime::Impl::freeze(Fiber* fiber) {
  if (virtual_now >= last_thaw) return false;
  Time until{};
  for (Group* g = fiber->group; g; g = g->impl().parent)
    until = std::max(until, g->impl().frozen_until);
  if (virtual_now >= until) return false;
  fiber->state = Fiber::State::kBlocked;
  fiber->frozen = true;
  timers.arm(fiber, until);
  return true;
}

void Runtime::Impl::run_simulated() {
  while (!stopping) {
    run_posted();
    fire_timers(virtual_now);
    if (ready.size() > 0) {
      const std::size_t n = ready.size();
      Fiber* fiber = ready.pop_at(n == 1 ? 0 : scheduler_random.below(n));
      if (freeze(fiber)) continue;
      schedule_hash = (schedule_hash ^ fiber->id) * 0x100000001b3ull;
      schedule_hash ^= static_cast<std::uint64_t>(virtual_now.time_since_epoch().count()) << 1;
      if (++resumptions % kResumptionsPerMicrosecond == 0)
        virtual_now += std::chrono::microseconds(1);
      resume(fiber);
    } else if (!timers.empty()) {
      virtual_now = std::max(virtual_now, timers.next());
    } else if (!has_posted.load(std::memory_order_acquire)) {
      break;
    }
  }
}

Runtime::Runtime(Options options) : impl_(std::make_unique<Impl>(*this, options)) {
  previous_ = std::exchange(t_current, this);
}

Runtime::~Runtime() {
  impl_.reset();
  if (t_current == this) t_current = previous_;
}

Runtime& Runtime::current() {
  ETCFS_ASSERT(t_current);
  return *t_current;
}

bool Runtime::in_fiber() { return t_current && t_current->impl_->current; }

void Runtime::spawn(Group& group, std::function<void()> body) {
  ETCFS_ASSERT(&group.runtime() == this);
  if (group.killed()) return;  // a crashed node starts nothing; the body is dropped here
  impl_->make_ready(impl_->make(group, std::move(body)));
}

void Runtime::run() {
  ETCFS_ASSERT(!impl_->running);
  Runtime* const outer = std::exchange(t_current, this);
  impl_->running = true;
  if (impl_->options.simulated) {
    impl_->run_simulated();
  } else {
    impl_->run_daemon();
  }
  impl_->running = false;
  impl_->stopping = false;
  t_current = outer;
}

void Runtime::stop() { impl_->stopping = true; }

void Runtime::post(std::function<void()> fn) {
  bool wake;
  {
    std::lock_guard lock(impl_->posted_mu);
    impl_->posted.push_back(std::move(fn));
    impl_->has_posted.store(true, std::memory_order_release);
    wake = std::exchange(impl_->sleeping, false);
  }
  if (!wake) return;
  const std::uint64_t one = 1;
  ETCFS_ASSERT(::write(impl_->event_fd, &one, sizeof one) == sizeof one);
}

int post_fd(Runtime& runtime) { return runtime.impl().event_fd; }

void Runtime::add_poll(int fd, std::function<void()> ready) {
  ETCFS_ASSERT(!impl_->options.simulated);
  auto poll = std::make_shared<Impl::Poll>(Impl::Poll{impl_->next_generation++, std::move(ready)});
  epoll_event event = poll_event(fd, poll->generation, EPOLLIN);
  ETCFS_ASSERT(::epoll_ctl(impl_->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0);
  ETCFS_ASSERT(impl_->polls.emplace(fd, std::move(poll)).second);
}

void poll_writable(Runtime& runtime, int fd, bool wanted) {
  Runtime::Impl& impl = runtime.impl();
  epoll_event event = poll_event(fd, impl.polls.at(fd)->generation,
                                 EPOLLIN | (wanted ? std::uint32_t{EPOLLOUT} : 0U));
  ETCFS_ASSERT(::epoll_ctl(impl.epoll_fd, EPOLL_CTL_MOD, fd, &event) == 0);
}

void Runtime::remove_poll(int fd) {
  if (impl_->polls.erase(fd) == 0) return;
  ETCFS_ASSERT(::epoll_ctl(impl_->epoll_fd, EPOLL_CTL_DEL, fd, nullptr) == 0);
}

Time Runtime::now() const { return impl_->now(); }

WallTime Runtime::wall_now() const {
  if (!impl_->options.simulated) {
    const timespec ts = read_clock(CLOCK_REALTIME);
    return {ts.tv_sec, static_cast<std::uint32_t>(ts.tv_nsec)};
  }
  const Nanos since = impl_->virtual_now.time_since_epoch();
  const auto sec = std::chrono::duration_cast<std::chrono::seconds>(since);
  return {kVirtualWallOffsetSec + sec.count(), static_cast<std::uint32_t>((since - sec).count())};
}

std::uint64_t Runtime::random() { return impl_->random.next(); }

std::uint64_t Runtime::random_below(std::uint64_t n) {
  ETCFS_ASSERT(n > 0);
  return impl_->random.below(n);
}

bool Runtime::simulated() const { return impl_->options.simulated; }
std::size_t Runtime::live_fibers() const { return impl_->live; }
std::uint64_t Runtime::schedule_hash() const { return impl_->schedule_hash; }

void*& fiber_local() { return Runtime::current().self()->local; }

Fiber* Runtime::self() {
  ETCFS_ASSERT(impl_->current);
  return impl_->current;
}

void Runtime::park() {
  Fiber* const fiber = self();
  ETCFS_ASSERT(!fiber->killed);
  if (!fiber->token) {
    fiber->state = Fiber::State::kParked;
    impl_->suspend();
  }
  fiber->token = false;
}

bool Runtime::park_until(Time deadline) {
  Fiber* const fiber = self();
  ETCFS_ASSERT(!fiber->killed);
  if (!fiber->token) {
    if (deadline <= now()) return false;
    impl_->timers.arm(fiber, deadline);
    fiber->state = Fiber::State::kParked;
    impl_->suspend();
  }
  return std::exchange(fiber->token, false);
}

void Runtime::unpark(Fiber* fiber) {
  if (fiber->state == Fiber::State::kFree || fiber->killed) return;
  fiber->token = true;
  if (fiber->state != Fiber::State::kParked) return;
  impl_->timers.disarm(fiber);
  impl_->make_ready(fiber);
}

void Runtime::yield() {
  Fiber* const fiber = self();
  ETCFS_ASSERT(!fiber->killed);
  impl_->make_ready(fiber);
  impl_->suspend();
}

void Runtime::yield_to_all() {
  if (impl_->options.simulated) return yield();
  Fiber* const fiber = self();
  ETCFS_ASSERT(!fiber->killed);
  fiber->state = Fiber::State::kReady;
  impl_->ready_last.push(fiber);
  impl_->suspend();
}

void sleep_until(Time deadline) {
  Runtime& runtime = Runtime::current();
  if (deadline <= runtime.now()) return runtime.yield();
  runtime.impl().block_until(deadline);
}

void sleep_for(Nanos duration) { sleep_until(now() + duration); }
void yield() { Runtime::current().yield(); }
void yield_to_all() { Runtime::current().yield_to_all(); }

}  // namespace etcfs::rt
