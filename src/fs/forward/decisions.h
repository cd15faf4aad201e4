// Decisions: why this node serves its families, and why it has lately chosen not to serve others.
// `etcfsctl locks` shows them. No member blocks.
#pragma once

#include <functional>
#include <map>
#include <utility>

#include "meta/schema/sharing.h"
#include "rt/rt.h"

namespace etcfs::fs::forward {

enum class Cause : std::uint8_t {
  kForwardingIsFaster,
  kUsedTogether,
  kMovingIsFaster,
  kUnused,
  kTakenOver,
  kDeclined,
  kSlow,
  kPrivateFile,
  kOpenDirectory,
  kDiscardedChanges,
  kUnreachable,
  kUnable,
};

inline const char* text_of(Cause cause) {
  switch (cause) {
    case Cause::kForwardingIsFaster:
      return "forwarding is faster than moving the lock";
    case Cause::kUsedTogether:
      return "it is used together with another served directory";
    case Cause::kMovingIsFaster:
      return "moving the lock is faster than forwarding";
    case Cause::kUnused:
      return "no node needs what another one changes any more";
    case Cause::kTakenOver:
      return "another node has offered to serve it";
    case Cause::kDeclined:
      return "another node has declined to forward its operations";
    case Cause::kSlow:
      return "the lock or the device has kept the node waiting";
    case Cause::kPrivateFile:
      return "the node has a large file open that no other node uses";
    case Cause::kOpenDirectory:
      return "a program on the node keeps the directory open";
    case Cause::kDiscardedChanges:
      return "the node has discarded changes of a file there";
    case Cause::kUnreachable:
      return "the node has no connection to another node";
    case Cause::kUnable:
      break;
  }
  return "the node is unhealthy, read-only or leaving, or has no peer channel";
}

class Decisions {
 public:
  std::function<void()> on_change;

  // `other` is the node or directory that the cause speaks of, if that is known.
  void note(Family family, Cause cause, const std::string& other = {}) {
    const Ino directory(family, 0);
    const meta::SharingDecision decision{
        cause <= Cause::kUsedTogether, rt::Runtime::current().wall_now().sec,
        text_of(cause) + (other.empty() ? "" : " (" + other + ")")};
    if (decision.made_sec != std::exchange(expired_sec_, decision.made_sec)) expire();
    const auto known = all_.find(directory);
    if (known == all_.end() && all_.size() >= kMaxShown && !decision.served) return;
    // A repeated decision is published again only when it is about to expire.
    if (known != all_.end() && known->second.reason == decision.reason &&
        decision.made_sec < known->second.made_sec + kShownSeconds / 2)
      return;
    all_[directory] = decision;
    if (on_change) on_change();
  }
  const std::map<Ino, meta::SharingDecision>& all() {
    expire();
    return all_;
  }

 private:
  static constexpr std::size_t kMaxShown = 256;
  static constexpr std::int64_t kShownSeconds = 20;

  void expire() {
    std::erase_if(all_, [now = rt::Runtime::current().wall_now().sec](const auto& item) {
      return !item.second.served && now >= item.second.made_sec + kShownSeconds;
    });
  }

  std::map<Ino, meta::SharingDecision> all_;
  std::int64_t expired_sec_ = 0;
};

}  // namespace etcfs::fs::forward
