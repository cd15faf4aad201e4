// ModeCosts: what a node's work in a family costs in the present mode, and what it has cost in the
// other one (docs/architecture/sharing.md). Nothing here reads a clock.
#pragma once

#include "cluster/sharing/tuning.h"

namespace etcfs::cluster {

// The weight of what has happened before an event that has taken so long.
double weight_after(const SharingTuning& tuning, Nanos elapsed, Nanos window);

class ModeCosts {
 public:
  // `work` counts the requests that reach the daemon in both modes.
  void note_request(const SharingTuning& tuning, Nanos elapsed, double work);
  void note_gap(const SharingTuning& tuning, Nanos gap);
  void note_switch(const SharingTuning& tuning, Time now);

  // How much faster the same work has been in the other mode. That is 0 if it has not run there
  // lately, and 1 until the present mode has been measured. A request has been `waiting` so long.
  double other_speed(const SharingTuning& tuning, Nanos waiting, Time now) const;

 private:
  struct Sums {
    void add(const SharingTuning& tuning, Nanos window, Nanos in_request, Nanos gap, double done);
    bool suffices(const SharingTuning& tuning, Nanos time) const;
    bool is_same_work(const SharingTuning& tuning, const Sums& other) const;

    double inside = 0, outside = 0;  // seconds in requests, and between them
    double work = 0;
  };

  Sums latest_, present_, other_;
  Time other_until_{};
  bool switched_ = false;
};

}  // namespace etcfs::cluster
