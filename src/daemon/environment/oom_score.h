// This process's oom_score_adj. Lowering it needs CAP_SYS_RESOURCE; a refused change is ignored.
#pragma once

#include <fstream>

namespace etcfs::daemon {

constexpr int kOomExempt = -1000;

inline int oom_score() {
  int score = 0;
  std::ifstream("/proc/self/oom_score_adj") >> score;
  return score;
}

inline void set_oom_score(int score) { std::ofstream("/proc/self/oom_score_adj") << score; }

// A serving process keeps a protection that the operator has chosen, but is never exempt: killing
// it frees memory, and the supervisor replaces it.
constexpr int serving_oom_score(int inherited) {
  constexpr int kDefault = -800;
  return inherited < 0 && inherited != kOomExempt ? inherited : kDefault;
}

}  // namespace etcfs::daemon
