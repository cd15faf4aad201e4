// Reservations of a real device. Each command runs on its own thread, so a path that hangs blocks
// only the calling fiber.
#pragma once

#include <memory>
#include <string>

#include "block/reservation.h"
#include "block/reservations/topology.h"

namespace etcfs::block {

class DeviceReservations final : public Reservations {
 public:
  // `lock_fd` stays open until a registration has completed, even if the process is killed. A
  // successor that waits for the node's lock therefore cannot overtake the command.
  explicit DeviceReservations(const std::string& device, int lock_fd = -1);
  ~DeviceReservations() override;

  Topology topology() const { return topology_of(directory_); }
  std::vector<std::string> paths() override;
  Result<ReservationState> read(const std::string& path) override;
  Result<void> send(const std::string& path, const ReservationCommand& command) override;

 private:
  struct Mailbox;
  enum class Wait { kBriefly, kUntilDone, kUntilDoneWithLock };
  using Job = std::function<Result<ReservationState>(Protocol, const Ioctl&)>;
  Result<ReservationState> run(const std::string& path, Wait wait, Job job);

  const std::string device_, directory_;
  const int lock_fd_;
  const std::shared_ptr<Mailbox> mailbox_;
};

}  // namespace etcfs::block
