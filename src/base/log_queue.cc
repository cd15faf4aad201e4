#include "base/log_queue.h"

#include <pthread.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <deque>
#include <mutex>
#include <system_error>
#include <thread>
#include <utility>

#include "base/blocked_signals.h"
#include "base/units.h"
#include "base/write_all.h"

namespace etcfs::log {
namespace {

std::atomic<std::uint64_t> g_dropped_lines;

class LineQueue {
 public:
  LineQueue(Writer writer, std::function<void()> prepare)
      : transient_(writer == Writer::kTransient), prepare_(std::move(prepare)) {}
  LineQueue* for_child() const { return new LineQueue(Writer::kTransient, prepare_); }

  void add_line(std::string text);
  void add_action(std::function<void()> action);
  bool drain();

 private:
  using Timer = std::chrono::steady_clock;
  struct Item {
    std::string text;
    std::function<void()> action;
  };
  static constexpr std::size_t kMaxBytes = kMiB;
  static constexpr Nanos kLongestWait = 10ms, kTransientWait = 100ms, kDrainTimeout = 1s;
  static constexpr int kWaitShare = 10;  // a slow log takes at most this part of the callers' time

  void push(Item item);
  void join_if_ended();
  void run();

  const bool transient_;
  const std::function<void()> prepare_;
  std::mutex mutex_;                         // layout: only the daemon starts the queue
  std::condition_variable added_, written_;  // layout: as above
  std::thread thread_;                       // layout: as above
  std::deque<Item> items_;                   // the first one stays until it is written
  std::size_t bytes_ = 0;
  std::uint64_t dropped_ = 0, done_ = 0;
  Timer::time_point next_wait_;
};

void LineQueue::join_if_ended() {
  if (transient_ && items_.empty() && thread_.joinable()) thread_.join();
}

void LineQueue::push(Item item) {
  join_if_ended();
  try {
    if (!thread_.joinable()) {
      const BlockedSignals blocked;
      thread_ = std::thread([this] { run(); });  // layout: as above
    }
  } catch (const std::system_error&) {  // the line may be about that very limit
    write_all(STDERR_FILENO, item.text);
    return;
  }
  bytes_ += item.text.size();
  items_.push_back(std::move(item));
  added_.notify_one();
}

// The short wait puts a line into the log before the reply or the crash that it explains.
void LineQueue::add_line(std::string text) {
  std::unique_lock lock(mutex_);
  if (dropped_ > 0 || bytes_ >= kMaxBytes) {
    ++dropped_;
    ++g_dropped_lines;
    return;
  }
  push({std::move(text), {}});
  const Timer::time_point begin = Timer::now();
  if (items_.size() != 1 || begin < next_wait_) return;
  written_.wait_until(lock, begin + (transient_ ? kTransientWait : kLongestWait),
                      [this, done = done_] { return done_ > done; });
  if (!transient_) next_wait_ = begin + kWaitShare * (Timer::now() - begin);
  join_if_ended();
}

void LineQueue::add_action(std::function<void()> action) {
  const std::lock_guard lock(mutex_);
  push({{}, std::move(action)});
}

bool LineQueue::drain() {
  std::unique_lock lock(mutex_);
  written_.wait_for(lock, kDrainTimeout, [this] { return items_.empty(); });
  join_if_ended();
  return items_.empty();
}

void LineQueue::run() {
  prepare_();
  for (std::unique_lock lock(mutex_); !transient_ || !items_.empty();) {
    added_.wait(lock, [this] { return !items_.empty(); });
    const Item item = std::move(items_.front());
    lock.unlock();
    if (item.action) item.action();
    if (!write_all(STDERR_FILENO, item.text)) ++g_dropped_lines;
    lock.lock();
    bytes_ -= item.text.size();
    if (dropped_ > 0 && bytes_ < kMaxBytes / 2)
      push({stamped(Level::kWarn, fmt::format("the log was blocked, so lines are missing lines={}",
                                              std::exchange(dropped_, 0))),
            {}});
    items_.pop_front();
    ++done_;
    written_.notify_all();
  }
}

std::atomic<LineQueue*> g_line_queue;  // never destroyed, because its thread may never end

void queue_stdio() {
  cookie_io_functions_t functions{};
  functions.write = [](void*, const char* text, std::size_t size) {
    enqueue({text, size});
    return static_cast<ssize_t>(size);
  };
  std::FILE* const stream = ::fopencookie(nullptr, "w", functions);
  if (stream && std::setvbuf(stream, nullptr, _IONBF, 0) == 0) stderr = stream;
}

}  // namespace

std::string stamped(Level level, std::string_view line) {
  timespec now{};
  ::clock_gettime(CLOCK_REALTIME, &now);  // layout: it only labels the line
  std::tm local{};
  ::localtime_r(&now.tv_sec, &local);
  constexpr std::array kLetters{'D', 'I', 'W', 'E'};
  return fmt::format("{}-{:02}-{:02}T{:02}:{:02}:{:02}.{:03} {} {}\n", local.tm_year + 1900,
                     local.tm_mon + 1, local.tm_mday, local.tm_hour, local.tm_min, local.tm_sec,
                     Nanos(now.tv_nsec) / 1ms, kLetters.at(static_cast<std::size_t>(level)), line);
}

void start_queue(Writer writer, std::function<void()> prepare) {
  auto* const queue = new LineQueue(writer, std::move(prepare));
  if (writer == Writer::kPermanent) {
    queue->add_action({});  // starts the thread
    queue->drain();
  }
  if (g_line_queue.exchange(queue)) return;
  ::tzset();  // otherwise the first line would read the time zone's file
  queue_stdio();
  ::pthread_atfork(nullptr, nullptr, [] { g_line_queue = g_line_queue.load()->for_child(); });
  std::atexit([] { drain_queue(); });
}

void enqueue(std::string text) {
  if (LineQueue* const queue = g_line_queue)
    queue->add_line(std::move(text));
  else
    write_all(STDERR_FILENO, text);
}

void between_lines(std::function<void()> action) {
  if (LineQueue* const queue = g_line_queue) queue->add_action(std::move(action));
}

std::uint64_t dropped_lines() { return g_dropped_lines; }

bool drain_queue() {
  LineQueue* const queue = g_line_queue;
  return !queue || queue->drain();
}

}  // namespace etcfs::log
