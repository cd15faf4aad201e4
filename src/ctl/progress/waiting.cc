#include "ctl/progress/waiting.h"

#include <pthread.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <list>
#include <mutex>
#include <set>
#include <thread>

#include "base/blocked_signals.h"
#include "base/text.h"

namespace etcfs::ctl {
namespace {

// Prints the lines of all Waiting objects.
class WaitReporter {
 public:
  // It is never destroyed, because its thread runs until the process ends.
  static WaitReporter& instance() {
    static auto* const reporter = new WaitReporter();
    return *reporter;
  }

  void describe(const Waiting* owner, std::string_view what) {
    const std::lock_guard lock(mutex_);
    entry_of(owner).what = what;
  }
  void restart(const Waiting* owner) {
    const std::lock_guard lock(mutex_);
    entry_of(owner).ticks = 0;
  }
  void remove(const Waiting* owner) {
    const std::lock_guard lock(mutex_);
    entries_.remove_if([owner](const Entry& entry) { return entry.owner == owner; });
  }

 private:
  static constexpr std::chrono::milliseconds kTick{500};
  static constexpr unsigned kQuietTicks = 10;
  static constexpr std::size_t kStackBytes = std::size_t{256} * 1024;

  struct Entry {
    const Waiting* owner = nullptr;
    std::string what;
    unsigned ticks = 0;
  };

  // If a resource limit prevents the thread, the command works without these lines.
  WaitReporter() {
    const BlockedSignals blocked;
    pthread_attr_t attributes;
    ::pthread_attr_init(&attributes);
    ::pthread_attr_setstacksize(&attributes, kStackBytes);
    ::pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
    pthread_t thread{};
    (void)::pthread_create(&thread, &attributes, run, this);  // layout: the runtime may be blocked
    ::pthread_attr_destroy(&attributes);
  }

  static void* run(void* self) {
    for (;;) {
      std::this_thread::sleep_for(kTick);  // layout: this thread has no runtime
      const std::string line = static_cast<WaitReporter*>(self)->tick();
      if (!line.empty() && ::write(STDERR_FILENO, line.data(), line.size()) < 0) return nullptr;
    }
  }

  std::string tick() {
    const std::lock_guard lock(mutex_);
    for (Entry& entry : entries_) ++entry.ticks;
    const auto shown = std::ranges::find_if(entries_, [](auto& it) { return !it.what.empty(); });
    if (shown == entries_.end() || shown->ticks <= kQuietTicks ||
        !printed_.insert(shown->what).second)
      return {};
    shown->ticks = 0;
    return "etcfsctl: waiting for " + escape_controls(shown->what) + '\n';
  }

  Entry& entry_of(const Waiting* owner) {
    const auto found = std::ranges::find(entries_, owner, &Entry::owner);
    return found != entries_.end() ? *found : entries_.emplace_front(Entry{owner});
  }

  std::mutex mutex_;          // layout: shared with the thread
  std::list<Entry> entries_;  // the newest first
  std::set<std::string> printed_;
};

}  // namespace

Waiting::Waiting(std::string_view what) { describe(what); }
Waiting::~Waiting() { WaitReporter::instance().remove(this); }

void Waiting::describe(std::string_view what) { WaitReporter::instance().describe(this, what); }
void Waiting::note_progress() { WaitReporter::instance().restart(this); }

std::string reply_from_mount(std::string_view path) {
  return "a reply from the mount of " + in_quotes(path) + "; 'etcfsctl top' shows why";
}

}  // namespace etcfs::ctl
