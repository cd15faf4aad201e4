#include "daemon/lifecycle/state.h"

#include <utility>

#include "base/assert.h"

namespace etcfs::daemon {
namespace {

// A signal to the whole process group arrives twice: directly, and through the supervisor.
constexpr Nanos kDuplicateSignalWindow = 500ms;

bool is_transition(Phase from, Phase to) {
  using enum Phase;
  if (to == kServing) return from == kStarting || from == kRejoining;
  if (to == kRejoining) return from == kServing;
  if (to == kFailed) return from == kServing || from == kRejoining;
  if (to == kStopping) return from < kStopping;
  return to == kLeaving && from == kStopping;
}

}  // namespace

void DaemonState::enter(Phase next) {
  ETCFS_ASSERT(is_transition(phase_, next));
  phase_ = next;
  changed_.notify_all();
}

DaemonState::SignalAction DaemonState::note_signal(Time now) {
  const Time before = std::exchange(last_signal_, now);
  if (signals_ > 0 && now - before < kDuplicateSignalWindow) return SignalAction::kIgnore;
  if (++signals_ > 1) return SignalAction::kForceExit;
  changed_.notify_all();
  return stopping() ? SignalAction::kContinueStopping : SignalAction::kStop;
}

void DaemonState::note_unmounted() {
  unmounted_ = true;
  changed_.notify_all();
}

bool DaemonState::note_failure() {
  if (stopping() || std::exchange(must_fail_, true)) return false;
  changed_.notify_all();
  return true;
}

}  // namespace etcfs::daemon
