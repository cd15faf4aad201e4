// etcfsctl reservations: lists and removes the persistent reservation keys of a device.
#pragma once

#include <optional>
#include <string>

#include "block/reservation.h"
#include "ctl/session.h"

namespace etcfs::ctl {

struct ReservationsOptions {
  std::string device;
  std::optional<block::ReservationKey> remove;
  bool clear = false, yes = false, foreign = false;
};

int reservations(const Context& context, block::Reservations& device,
                 const ReservationsOptions& options);

}  // namespace etcfs::ctl
