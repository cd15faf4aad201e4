// Reservation commands as SCSI (SPC-4) and NVMe passthrough requests.
//
// The kernel's IOC_PR_* ioctls cannot read keys on the supported kernels, their results differ
// between versions, and device-mapper drops the "abort" of a preempt.
#pragma once

#include <functional>

#include "block/reservation.h"

namespace etcfs::block {

enum class Protocol { kScsi, kNvme };

// ioctl(2) on one path. Returns the result, or a negative errno. Blocks the OS thread.
using Ioctl = std::function<int(unsigned long request, void* argument)>;

Result<ReservationState> read_reservations(Protocol protocol, const Ioctl& ioctl);
Result<void> send_reservation_command(Protocol protocol, const Ioctl& ioctl,
                                      const ReservationCommand& command);

}  // namespace etcfs::block
