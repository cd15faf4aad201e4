#include "base/log_queue.h"

#include <poll.h>
#include <spdlog/pattern_formatter.h>
#include <unistd.h>

#include <atomic>
#include <cerrno>
#include <chrono>
#include <condition_variable>
#include <deque>
#include <mutex>
#include <thread>
#include <utility>

#include "base/blocked_signals.h"
#include "base/units.h"

namespace etcfs::log {
namespace {

std::atomic<std::uint64_t> g_dropped_lines;

class LineQueue {
 public:
  void add_line(std::string text);
  void add_action(std::function<void()> action);
  void drain();
  [[noreturn]] void run();

 private:
  using Timer = std::chrono::steady_clock;
  struct Item {
    std::string text;
    std::function<void()> action;
  };
  static constexpr std::size_t kMaxBytes = kMiB;
  static constexpr Nanos kLongestWait = 10ms, kDrainTimeout = 1s;
  static constexpr int kWaitShare = 10;  // a slow log takes at most this part of the callers' time

  static void write_out(std::string_view text);
  void push(Item item);

  std::mutex mutex_;                         // layout: only the daemon starts the queue
  std::condition_variable added_, written_;  // layout: as above
  std::deque<Item> items_;                   // the first one stays until it is written
  std::size_t bytes_ = 0;
  std::uint64_t dropped_ = 0, done_ = 0;
  Timer::time_point next_wait_;
};

void LineQueue::push(Item item) {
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
  if (items_.size() > 1 || begin < next_wait_) return;
  written_.wait_until(lock, begin + kLongestWait, [this, done = done_] { return done_ > done; });
  next_wait_ = begin + kWaitShare * (Timer::now() - begin);
}

void LineQueue::add_action(std::function<void()> action) {
  const std::lock_guard lock(mutex_);
  push({{}, std::move(action)});
}

void LineQueue::drain() {
  std::unique_lock lock(mutex_);
  written_.wait_for(lock, kDrainTimeout, [this] { return items_.empty(); });
}

void LineQueue::write_out(std::string_view text) {
  while (!text.empty()) {
    const ssize_t written = ::write(STDERR_FILENO, text.data(), text.size());
    pollfd writable{STDERR_FILENO, POLLOUT, 0};
    if (written > 0)
      text.remove_prefix(static_cast<std::size_t>(written));
    else if (written < 0 && errno == EAGAIN)
      ::poll(&writable, 1, -1);
    else if (written == 0 || errno != EINTR)
      return void(++g_dropped_lines);
  }
}

void LineQueue::run() {
  for (std::unique_lock lock(mutex_);;) {
    added_.wait(lock, [this] { return !items_.empty(); });
    const Item item = std::move(items_.front());
    lock.unlock();
    if (item.action) item.action();
    write_out(item.text);
    lock.lock();
    items_.pop_front();
    bytes_ -= item.text.size();
    ++done_;
    if (dropped_ > 0 && bytes_ < kMaxBytes / 2)
      push({stamped(Level::kWarn, fmt::format("the log was blocked, so lines are missing lines={}",
                                              std::exchange(dropped_, 0))),
            {}});
    written_.notify_all();
  }
}

std::atomic<LineQueue*> g_line_queue;  // never destroyed, because its thread never ends

spdlog::level::level_enum spdlog_level(Level level) {
  if (level == Level::kDebug) return spdlog::level::debug;
  if (level == Level::kInfo) return spdlog::level::info;
  return level == Level::kWarn ? spdlog::level::warn : spdlog::level::err;
}

}  // namespace

std::string stamped(Level level, std::string_view line) {
  spdlog::memory_buf_t text;
  spdlog::pattern_formatter("%Y-%m-%dT%H:%M:%S.%e %L %v")
      .format({"", spdlog_level(level), {line.data(), line.size()}}, text);
  return {text.data(), text.size()};
}

void start_queue(std::function<void()> prepare) {
  auto* const queue = new LineQueue;
  queue->add_action(std::move(prepare));
  const BlockedSignals blocked;
  std::thread([queue] { queue->run(); }).detach();  // layout: as above
  queue->drain();
  g_line_queue = queue;
}

bool enqueue(std::string text) {
  LineQueue* const queue = g_line_queue;
  if (queue) queue->add_line(std::move(text));
  return queue != nullptr;
}

void between_lines(std::function<void()> action) {
  if (LineQueue* const queue = g_line_queue) queue->add_action(std::move(action));
}

std::uint64_t dropped_lines() { return g_dropped_lines; }

void drain_queue() {
  if (LineQueue* const queue = g_line_queue) queue->drain();
}

}  // namespace etcfs::log
