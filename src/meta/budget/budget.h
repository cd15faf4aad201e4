// Budget: how many bytes this process may still send to etcd (docs/architecture/etcd-budget.md).
//
// Each kind of Work may fill the database up to a limit. Nodes do not coordinate: each may have a
// share of the room below that limit unmeasured, which means sent but perhaps not yet part of the
// size that etcd reports. Only the two wait functions block.
#pragma once

#include <cstdint>
#include <deque>

#include "meta/budget/database_size.h"
#include "meta/budget/work.h"
#include "rt/rt.h"

namespace etcfs::meta {

class Budget {
 public:
  enum class Phase {
    kRecovering,  // all changes repeat accepted ones
    kServing,
    kStopping,  // new work no longer waits
  };
  void enter(Phase phase) { phase_ = phase; }

  // --- Measuring
  void note(const SizeSample& sample, std::size_t writers);
  void note_unmeasurable();  // nothing waits until the next sample
  DatabaseSize& size() { return size_; }
  const DatabaseSize& size() const { return size_; }
  double live_fill() const;
  // Returns at the deadline, or once work will soon need a new sample.
  void wait_for_demand(Time deadline);

  // --- Spending
  std::uint64_t share_bytes(Work work) const;
  // Whether the work may start while `queued_bytes` are still to be sent.
  bool admits(Work work, std::uint64_t queued_bytes = 0) const;
  bool refuses(Work work) const;
  bool abandons(Work work) const { return phase_ == Phase::kStopping && work < Work::kAccepted; }
  bool admits_transaction(std::uint64_t bytes) const;
  // Waits briefly, after which the caller asks again. It has been waiting `since` then.
  void wait_for_change(Time since);

  // Values of over a quarter page that this process has sent.
  void note_large_value(std::uint64_t bytes) { large_sent_bytes_ += bytes; }
  std::uint64_t large_sent_bytes() const { return large_sent_bytes_; }

  // A transaction in flight.
  class Charge {
   public:
    Charge(Budget& budget, std::uint64_t bytes) : budget_(budget) { add(bytes); }
    ~Charge();
    Charge(const Charge&) = delete;
    Charge& operator=(const Charge&) = delete;
    void add(std::uint64_t bytes);

   private:
    Budget& budget_;
    std::uint64_t bytes_ = 0;
  };

 private:
  struct Sent {
    Time measurable{};
    std::uint64_t bytes = 0;
  };
  bool is_unlimited() const;
  Work level_of(Work work) const;
  std::uint64_t limit_bytes(Work level) const;
  std::uint64_t room_bytes(Work work) const;
  void delay_trickle(std::uint64_t sent_bytes);
  bool needs_sample() const;

  Phase phase_ = Phase::kServing;
  DatabaseSize size_;
  bool unmeasurable_ = false, has_waited_ = false, has_turn_ = false;
  std::uint64_t writers_ = 1, unmeasured_bytes_ = 0, large_sent_bytes_ = 0;
  std::deque<Sent> sent_;
  Time next_trickle_{}, next_draw_{}, next_warning_{};
  rt::Condition changed_, demand_;
};

}  // namespace etcfs::meta
