#include "sim/fakes/sim_reservations.h"

#include "rt/rt.h"

namespace etcfs::sim {
namespace {

using enum block::ReservationAction;

void travel() { rt::sleep_for(Nanos(rt::Runtime::current().random_below(2'000'000))); }

}  // namespace

std::string SimReservedDisk::registrant(const std::string& host, const std::string& path) const {
  return kind_ == SimTarget::kScsi ? host + '/' + path : host;
}

bool SimReservedDisk::may_write(const std::string& host, const std::string& path) const {
  return holder_.empty() || keys_.contains(registrant(host, path));
}

block::ReservationState SimReservedDisk::state() const {
  block::ReservationState state{.persistent = kind_ != SimTarget::kNvme};
  if (!holder_.empty()) state.type = block::ReservationType::kAllRegistrants;
  for (const auto& [sender, key] : keys_) state.keys.push_back(key);
  return state;
}

void SimReservedDisk::forget_everything() {
  keys_.clear();
  holder_.clear();
}

Result<void> SimReservedDisk::apply(const std::string& sender,
                                    const block::ReservationCommand& command) {
  const bool nvme = kind_ == SimTarget::kNvme, registered = keys_.contains(sender);
  const bool has_key = registered && keys_[sender] == command.key;
  if (command.action == kRegister || command.action == kReplace) {
    if (command.action == kRegister ? registered && !(nvme && has_key) : nvme && !registered)
      return Reason::kConflict;
    keys_[sender] = command.key;
    return {};
  }
  if (!has_key) return Reason::kConflict;
  if (command.action == kUnregister) keys_.erase(sender);
  if (command.action == kClear) keys_.clear();
  if (command.action == kReserve) {
    if (holder_.empty()) holder_ = sender;
    if (nvme && holder_ != sender) return Reason::kConflict;
  }
  if ((command.action == kPreempt || command.action == kPreemptWithoutAbort) &&
      std::erase_if(keys_, [&](const auto& entry) { return entry.second == command.victim; }) == 0)
    return Reason::kConflict;
  return {};
}

Result<void> SimReservedDisk::execute(const std::string& host, const std::string& path,
                                      const block::ReservationCommand& command) {
  if (rejected_.contains(command.action)) {
    const bool absent = command.victim != 0 && !state().has(command.victim);
    return keys_first_ && absent ? Reason::kConflict : Reason::kNotSupported;
  }
  const Result<void> result = apply(registrant(host, path), command);
  // The reservation passes to another registrant, and ends with the last one.
  if (!holder_.empty() && !keys_.contains(holder_))
    holder_ = keys_.empty() ? "" : keys_.begin()->first;
  return result;
}

std::vector<std::string> SimReservations::paths() {
  std::vector<std::string> names;
  for (const auto& [name, state] : paths_)
    if (state != Path::kDown) names.push_back(name);
  return names;
}

Result<block::ReservationState> SimReservations::read(const std::string& path) {
  travel();
  if (paths_.at(path) != Path::kUp) return Reason::kIo;
  const block::ReservationState state = disk_.state();
  travel();
  return state;
}

Result<void> SimReservations::send(const std::string& path,
                                   const block::ReservationCommand& command) {
  travel();
  if (const auto hook = hooks_.extract(command.action)) hook.mapped()();
  if (paths_.at(path) != Path::kUp) return Reason::kIo;
  const Result<void> result = disk_.execute(host_, path, command);
  travel();
  return result;
}

}  // namespace etcfs::sim
