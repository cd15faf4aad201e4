// The simulated side of block::Reservations. SimReservedDisk is the target, and SimReservations is
// one host with its paths.
#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>
#include <utility>

#include "block/reservation.h"

namespace etcfs::sim {

enum class SimTarget {
  kScsi,  // SPC-4: a registration per path, and every registrant may reserve again
  kScsiAllPorts,  // the same with one registration per host, as on EMC's VNX
  kNvme,  // Linux's nvmet: a registration per host, and only the first holder may reserve again
};

class SimReservedDisk {
 public:
  explicit SimReservedDisk(SimTarget kind) : kind_(kind) {}
  Result<void> execute(const std::string& host, const std::string& path,
                       const block::ReservationCommand& command);
  block::ReservationState state() const;
  bool may_write(const std::string& host, const std::string& path = "sda") const;
  void reject(block::ReservationAction action) { rejected_.insert(action); }
  // A rejected preempt conflicts if its victim is absent. The standards do not order the two
  // checks.
  void check_keys_first() { keys_first_ = true; }
  void forget_everything();  // a restart of a target without persistence

 private:
  std::string registrant(const std::string& host, const std::string& path) const;
  Result<void> apply(const std::string& sender, const block::ReservationCommand& command);

  const SimTarget kind_;
  std::map<std::string, block::ReservationKey> keys_;  // by registrant
  std::string holder_;                                 // empty: not reserved
  std::set<block::ReservationAction> rejected_;
  bool keys_first_ = false;
};

class SimReservations final : public block::Reservations {
 public:
  enum class Path { kUp, kDown, kFailing };  // the kernel has not noticed a failing path yet

  SimReservations(SimReservedDisk& disk, std::string host) : disk_(disk), host_(std::move(host)) {}
  std::vector<std::string> paths() override;
  Result<block::ReservationState> read(const std::string& path) override;
  Result<void> send(const std::string& path, const block::ReservationCommand& command) override;

  void set_path(const std::string& path, Path state) { paths_[path] = state; }
  // `hook` runs before the next command of that kind reaches the target, and may block.
  void before_next(block::ReservationAction action, std::function<void()> hook) {
    hooks_[action] = std::move(hook);
  }

 private:
  SimReservedDisk& disk_;
  const std::string host_;
  std::map<std::string, Path> paths_{{"sda", Path::kUp}};
  std::map<block::ReservationAction, std::function<void()>> hooks_;
};

}  // namespace etcfs::sim
