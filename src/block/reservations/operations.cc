#include "block/reservations/operations.h"

#include <fmt/ranges.h>
#include <spdlog/fmt/fmt.h>

#include <set>

#include "block/reservations/device_reservations.h"

namespace etcfs::block {
namespace {

using enum ReservationAction;

std::string why_unreadable(Reason reason) {
  if (reason == Reason::kNotSupported) return "has no persistent reservations (not supported)";
  if (reason == Reason::kAccess)
    return "does not take reservation commands from this process, which needs CAP_SYS_RAWIO, "
           "CAP_SYS_ADMIN and the device node of each path";
  return fmt::format("does not answer reservation commands on any path ({})", reason_text(reason));
}

}  // namespace

Result<ReservationState> read_state(Reservations& device) {
  Result<ReservationState> state = Reason::kIo;
  for (const std::string& path : device.paths()) {
    state = device.read(path);
    if (state) break;
  }
  return state;
}

Result<void> send_on_any_path(Reservations& device, const ReservationCommand& command) {
  Reason failure = Reason::kIo;
  for (const std::string& path : device.paths()) {
    const Result<void> done = device.send(path, command);
    if (done) return {};
    if (failure == Reason::kIo || done.error() == Reason::kTimeout ||
        (failure == Reason::kConflict && done.error() == Reason::kNotSupported))
      failure = done.error();
  }
  return failure;
}

// NVMe has no single command that works with and without an existing registration.
Result<void> register_path(Reservations& device, const std::string& path, ReservationKey key) {
  Result<void> done;
  // The second kRegister is for an old key that another node preempts between the first two.
  for (const ReservationAction action : {kRegister, kReplace, kRegister}) {
    done = device.send(path, {action, key});
    if (done || done.error() != Reason::kConflict) break;
  }
  return done;
}

Result<Preemption> preempt(Reservations& device, ReservationKey own, ReservationKey victim,
                           bool try_abort) {
  Result<void> done = Reason::kNotSupported;
  if (try_abort) done = send_on_any_path(device, {kPreempt, own, victim});
  const bool aborts = done || done.error() != Reason::kNotSupported;
  if (!aborts) done = send_on_any_path(device, {kPreemptWithoutAbort, own, victim});
  if (!done && done.error() != Reason::kConflict) return done.error();
  return Preemption{.removed = done.has_value(), .aborts = aborts};
}

Result<void> clear_reservations(Reservations& device) {
  constexpr ReservationKey kTemporaryKey = 0xe7cf5;  // only a registered path may clear
  Result<void> done = Reason::kIo;
  for (const std::string& path : device.paths()) {
    done = register_path(device, path, kTemporaryKey);
    if (done) done = device.send(path, {kClear, kTemporaryKey});
    if (done) break;
  }
  ETCFS_CHECK(done);
  ETCFS_TRY(const ReservationState state, read_state(device));
  if (!state.keys.empty() || state.type != ReservationType::kNone) return Reason::kBusy;
  return {};
}

std::string key_text(ReservationKey key) { return fmt::format("{:#x}", key); }

std::string keys_text(const std::vector<ReservationKey>& keys) {
  return fmt::format("{:#x}", fmt::join(std::set(keys.begin(), keys.end()), ","));
}

bool ReservationReport::unsupported() const {
  return unusable == why_unreadable(Reason::kNotSupported);
}

std::string ReservationReport::summary() const {
  if (unsupported()) return "not supported";
  if (!state) return "the device " + unusable;
  std::string text = reserved() ? "supported, reserved" : "supported, not reserved";
  if (!state->keys.empty()) text += ", keys " + keys_text(state->keys);
  return unusable.empty() ? text : text + "; the device " + unusable;
}

ReservationReport inspect_reservations(Reservations& device) {
  const Result<ReservationState> state = read_state(device);
  if (!state) return {.unusable = why_unreadable(state.error())};
  ReservationReport report{.state = *state};
  for (const ReservationKey key : std::set(state->keys.begin(), state->keys.end())) {
    // A target checks the key first. It rejects the rest if the registration was for all ports.
    const Result<void> ours = send_on_any_path(device, {kVerify, key});
    if (!ours && ours.error() != Reason::kNotSupported) continue;
    report.host_key = key;
    break;
  }
  if (state->type == ReservationType::kOther)
    report.unusable = "has a persistent reservation of another type, made by other software";
  return report;
}

ReservationReport inspect_reservations(const std::string& device) {
  DeviceReservations reservations(device);
  const Topology topology = reservations.topology();
  if (topology.paths.empty()) return {.unusable = why_unreadable(Reason::kNotSupported)};
  ReservationReport report = inspect_reservations(reservations);
  if (!topology.part.empty())
    report.unusable = "is " + topology.part +
                      ", and persistent reservations protect only a whole disk or multipath map";
  return report;
}

}  // namespace etcfs::block
