// Operations on the reservations of a whole device, over whichever paths work. Those that take a
// device block, and need a fiber.
#pragma once

#include <optional>
#include <string>

#include "block/reservation.h"

namespace etcfs::block {

Result<ReservationState> read_state(Reservations& device);
// Tries the paths until one succeeds. Otherwise a target's reply outranks a failed path, but not a
// command that is still outstanding. kNotSupported outranks the conflict of an unregistered path.
Result<void> send_on_any_path(Reservations& device, const ReservationCommand& command);
// Registers the path, in place of any key that it has.
Result<void> register_path(Reservations& device, const std::string& path, ReservationKey key);

struct Preemption {
  bool removed = false;  // false after a conflict: either key is not registered
  bool aborts = false;   // false: the target has no PREEMPT AND ABORT, and got a PREEMPT
};
// Removes the victim's key. kNotSupported if the target has neither command. Clear `try_abort` once
// it has rejected PREEMPT AND ABORT, because a rejected command goes on to paths that may hang.
Result<Preemption> preempt(Reservations& device, ReservationKey own, ReservationKey victim,
                           bool try_abort = true);

// Removes all keys and the reservation, and reads the result back.
Result<void> clear_reservations(Reservations& device);

std::string key_text(ReservationKey key);  // "0x..." as in sg_persist
std::string keys_text(const std::vector<ReservationKey>& keys);

struct ReservationReport {
  std::optional<ReservationState> state;   // absent if it cannot be read
  std::optional<ReservationKey> host_key;  // this host's registration
  // Why --fence-agent pr cannot protect the device, to follow its name. Empty if it can.
  std::string unusable;

  bool unsupported() const;
  bool reserved() const { return state && state->type != ReservationType::kNone; }
  bool shuts_out_this_host() const { return reserved() && !host_key; }
  std::string summary() const;  // one line
};

// These change neither keys nor the reservation.
ReservationReport inspect_reservations(Reservations& device);
ReservationReport inspect_reservations(const std::string& device);

}  // namespace etcfs::block
