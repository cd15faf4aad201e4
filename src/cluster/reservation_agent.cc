#include "cluster/reservation_agent.h"

#include <algorithm>

#include "base/log.h"
#include "block/identity.h"
#include "cluster/outage.h"
#include "meta/schema/features.h"
#include "rt/rt.h"

namespace etcfs::cluster {
namespace {

using block::key_text;
using block::ReservationKey;
using block::ReservationState;
using block::ReservationType;
using log::field;
using enum block::ReservationAction;

constexpr unsigned kEpochBits = 24;
constexpr ReservationKey kEpochMask = (1U << kEpochBits) - 1;
constexpr ReservationKey kUnusedKey = kEpochMask;  // no node's hash is 0

bool same_node(ReservationKey a, ReservationKey b) { return a >> kEpochBits == b >> kEpochBits; }

// Whether `key` is of the same node as `last`, and not of a later epoch. Epochs wrap around.
bool up_to(ReservationKey key, ReservationKey last) {
  return same_node(key, last) && ((last - key) & kEpochMask) <= kEpochMask / 2;
}

Result<void> ignoring_conflict(Result<void> result) {
  return !result && result.error() == Reason::kConflict ? Result<void>() : result;
}

Result<void> unverified(const FenceTarget& target, const std::string& doubt) {
  ETCFS_LOG_WARN("fencing: the fence cannot be verified", field("node", target.node),
                 field("why", doubt));
  return Reason::kIo;
}

}  // namespace

ReservationKey reservation_key(const std::string& fs, const NodeName& node, Epoch epoch) {
  const std::string hash = block::sha256(fs + '/' + node);
  ReservationKey key = 0;
  for (char byte : hash.substr(0, 5)) key = key << 8 | static_cast<unsigned char>(byte);
  return std::max<ReservationKey>(key, 1) << kEpochBits | (epoch.v & kEpochMask);
}

std::optional<NodeName> key_owner(const std::string& fs, const KnownNodes& nodes,
                                  ReservationKey key) {
  for (const auto& [name, node] : nodes)
    if (same_node(key, reservation_key(fs, name, {}))) return name;
  return std::nullopt;
}

// Release 0.3 takes a marked file after the grace period, even if the fence has failed.
bool needs_bounded_requests(std::string_view fence_agent, std::uint64_t features) {
  return fence_agent != kReservationAgent || (features & meta::kFeaturesAfter03) == 0;
}

Result<void> ReservationAgent::check_mount(const NodeName& node,
                                           const block::ReservationReport& report) {
  if (!report.unusable.empty()) return invalid(report.unusable);
  Result<KnownNodes> nodes = records_.nodes();
  if (!nodes)
    return invalid("has reservation keys that cannot be checked, because etcd does not answer");
  (*nodes)[node] = {};
  std::vector<ReservationKey> unknown;
  for (const ReservationKey key : report.state->keys) {
    const std::optional<NodeName> owner = key_owner(fs_, *nodes, key);
    if (key != report.host_key) {
      if (!owner) unknown.push_back(key);
    } else if (owner && nodes->at(*owner).has_lease) {
      return invalid(
          "has one registration per host, and node '" + *owner +
          "' uses this host's; if that node runs elsewhere, give each host its own initiator "
          "name or NVMe host id");
    }
  }
  if (unknown.empty()) return {};
  return invalid("has reservation keys that belong to no node of this filesystem (" +
                 block::keys_text(unknown) +
                 "), so no fence could be verified; see etcfsctl reservations");
}

Result<void> ReservationAgent::check_reload(const NodeName& node,
                                            const block::ReservationReport& report) {
  if (!report.host_key || !same_node(*report.host_key, reservation_key(fs_, node, {})))
    return invalid("does not have this node's key for this host; unmount and mount again");
  return check_mount(node, report);
}

// Succeeds if any path is registered. check() finds the others when they come up.
Result<void> ReservationAgent::register_paths() {
  Reason failure = Reason::kIo;
  for (const std::string& path : device_.paths()) {
    if (registered_.contains(path)) continue;
    if (!device_.read(path)) continue;  // unlike a registration, a read gives up on a hung path
    if (const Result<void> done = block::register_path(device_, path, own_); !done) {
      failure = done.error();
      continue;
    }
    registered_.insert(path);
    ETCFS_LOG_INFO("registered a path", field("path", path), field("key", key_text(own_)));
  }
  if (registered_.empty()) return failure;
  return {};
}

void ReservationAgent::unregister_paths() {
  for (const std::string& path : device_.paths()) (void)device_.send(path, {kUnregister, own_});
  registered_.clear();
}

// A registration is unconditional, so it may have undone a preempt. A fence raises the epoch first:
// if the epoch still stands now, any preempt is yet to come and will remove the new paths too.
Result<void> ReservationAgent::confirm_registration() {
  const Result<void> current = records_.confirm_epoch(self_);
  if (!current && current.error() == Reason::kFenced) unregister_paths();
  return current;
}

// A conflict means that another node was faster. Callers read the state again.
Result<void> ReservationAgent::reserve(const ReservationState& state) {
  if (state.type != ReservationType::kNone) return {};
  return ignoring_conflict(block::send_on_any_path(device_, {kReserve, own_}));
}

// False if either key is missing. Callers read the state again.
Result<bool> ReservationAgent::preempt(ReservationKey victim) {
  ETCFS_TRY(const block::Preemption done, block::preempt(device_, own_, victim, can_abort_));
  if (done.removed || !done.aborts) knows_abort_ = true;
  if (!done.aborts && std::exchange(can_abort_, false))
    ETCFS_LOG_WARN("the target has no PREEMPT AND ABORT, so each fence waits for longest-request",
                   field("seconds", longest_request_ / 1s));
  return done.removed;
}

Result<void> ReservationAgent::probe_preempt() {
  ETCFS_CHECK(preempt(kUnusedKey));
  return {};
}

// Earlier epochs leave keys on paths that are down, and on iSCSI sessions from before a reboot.
// `state` must be older than the last confirmation of our epoch, so that it has no later epoch.
Result<void> ReservationAgent::remove_earlier_keys(const ReservationState& state) {
  bool removed = false;
  for (const ReservationKey key : std::set(state.keys.begin(), state.keys.end())) {
    if (key == own_ || !same_node(key, own_)) continue;
    ETCFS_CHECK(preempt(key));
    removed = true;
  }
  if (!removed) return {};
  return records_.exclusively([this] { return register_anew(); });
}

// Once one session of an initiator loses its key, LIO refuses the writes of its other sessions
// until one registers anew, unless it holds the reservation. Another node's key must keep the
// reservation meanwhile, so only one node at a time may do this.
Result<void> ReservationAgent::register_anew() {
  ETCFS_TRY(const ReservationState before, block::read_state(device_));
  if (std::ranges::count(before.keys, own_) == std::ssize(before.keys)) return {};
  unregister_paths();
  ETCFS_CHECK(register_paths());
  ETCFS_TRY(const ReservationState after, block::read_state(device_));
  ETCFS_CHECK(reserve(after));  // the other node may have unmounted
  return confirm_registration();
}

Result<void> ReservationAgent::step(const char* command, Result<void> result) {
  if (result) return {};
  problem_ = fmt::format(
      "{} failed ({})", command,
      result.error() == Reason::kConflict ? "reservation conflict" : reason_text(result.error()));
  if (result.error() == Reason::kNotSupported) {
    problem_ +=
        "; the target must support APTPL, PREEMPT (with or without ABORT) and the reservation type "
        "'write exclusive, all registrants'";
    leave();
  }
  ETCFS_LOG_WARN("cannot register with the device", field("why", problem_));
  return Reason::kIo;  // callers take other reasons for statements about the filesystem
}

Result<void> ReservationAgent::enter(const FenceTarget& self) {
  resume(self);
  ReservationState state;
  const auto read = [&]() -> Result<void> {
    ETCFS_TRY(state, block::read_state(device_));
    return {};
  };
  ETCFS_CHECK(step("REGISTER", register_paths()));
  ETCFS_CHECK(step("READ KEYS", read()));
  ETCFS_CHECK(confirm_registration());
  ETCFS_CHECK(step("RESERVE", reserve(state)));
  // A target that cannot fence must fail now, and not at the first death of a node.
  ETCFS_CHECK(step("PREEMPT", probe_preempt()));
  const Result<void> removed = remove_earlier_keys(state);
  if (!step("removing this node's earlier keys", removed))
    return is_outage(removed.error()) ? removed.error() : Reason::kIo;  // this step needs etcd
  ETCFS_CHECK(step("READ KEYS", read()));
  if (state.type != ReservationType::kAllRegistrants || !state.has(own_))
    return step("RESERVE", Reason::kConflict);
  ETCFS_LOG_INFO("registered with the device's reservations", field("node", self.node),
                 field("epoch", self.epoch.v), field("key", fmt::format("{:016x}", own_)));
  if (!state.persistent)
    ETCFS_LOG_WARN(
        "the target forgets reservations when it restarts, which ends a fence; switch fenced hosts "
        "off before restarting it");
  return {};
}

void ReservationAgent::resume(const FenceTarget& self) {
  self_ = self;
  own_ = reservation_key(fs_, self.node, self.epoch);
  registered_.clear();
  problem_.clear();
}

// Every node stays, because two that leave together could each count on the other's key.
void ReservationAgent::leave() {
  if (own_ == 0) return;
  if (const auto preempted = records_.preempted(); !preempted || !preempted->empty()) {
    ETCFS_LOG_INFO("keeping the registration, because a fenced host may still have writes queued",
                   field("key", key_text(own_)));
  } else {
    unregister_paths();
    if (const auto state = block::read_state(device_); !state || state->has(own_))
      ETCFS_LOG_WARN(
          "this node's reservation key may still be registered; check with etcfsctl reservations",
          field("key", key_text(own_)));
  }
  own_ = 0;
}

// Why the target's host may still be able to write. Empty if it cannot.
std::string ReservationAgent::doubt(const FenceTarget& target, const ReservationState& state,
                                    const KnownNodes& nodes) const {
  if (state.type != ReservationType::kAllRegistrants) return "the device is not reserved";
  if (!state.has(own_)) return "this node is not registered";
  for (const ReservationKey key : state.keys) {
    if (up_to(key, reservation_key(fs_, target.node, target.epoch)))
      return "its key " + key_text(key) + " is still registered";
    const std::optional<NodeName> owner = key_owner(fs_, nodes, key);
    if (!owner) return "its host may be registered with the unknown key " + key_text(key);
    const KnownNode& other = nodes.at(*owner);
    if (*owner != target.node && !target.boot_id.empty() && other.boot_id == target.boot_id &&
        other.machine_id == target.machine_id)
      return "its host is registered for node '" + *owner + "'";
  }
  return {};
}

// A target removes the key before it aborts, so only the preempt's reply shows the abort's end.
Result<void> ReservationAgent::remove_keys(const FenceTarget& target) {
  const ReservationKey victim = reservation_key(fs_, target.node, target.epoch);
  ETCFS_TRY(const ReservationState state, block::read_state(device_));
  std::set<ReservationKey> keys;
  for (const ReservationKey key : state.keys)
    if (up_to(key, victim)) keys.insert(key);
  // Whoever removed the keys may have had no abort, and a resumed process has not asked yet.
  if (keys.empty()) return knows_abort_ ? Result<void>() : probe_preempt();
  ETCFS_CHECK(records_.set_aborting(target, true));
  aborts_.erase(victim);
  bool confirmed = true;
  for (const ReservationKey key : keys)
    if (!preempt(key).value_or(false)) confirmed = false;
  return confirmed && can_abort_ ? records_.set_aborting(target, false) : Result<void>();
}

Result<void> ReservationAgent::verify(const FenceTarget& target) {
  ETCFS_TRY(const ReservationState state, block::read_state(device_));
  ETCFS_TRY(const KnownNodes nodes, records_.nodes());  // after the keys, to know a new node's
  const std::string why = doubt(target, state, nodes);
  return why.empty() ? Result<void>() : unverified(target, why);
}

std::set<NodeName> ReservationAgent::shut_out(const std::map<NodeName, Epoch>& last) {
  const Result<ReservationState> state = block::read_state(device_);
  if (!state) return {};
  const Result<KnownNodes> nodes = records_.nodes();
  if (!nodes) return {};
  std::set<NodeName> refused;
  for (const auto& [node, epoch] : last)
    if (doubt({node, epoch}, *state, *nodes).empty()) refused.insert(node);
  return refused;
}

// Each worker waits in full, from when it has seen the host shut out. The record of the abort stays
// until then, for workers that do not know that the target has none.
Result<void> ReservationAgent::outwait_requests(const FenceTarget& target) {
  ETCFS_LOG_INFO("fencing: the host is shut out; waiting for the requests that the target has",
                 field("node", target.node), field("seconds", longest_request_ / 1s));
  rt::sleep_for(longest_request_);
  ETCFS_CHECK(verify(target));
  return records_.set_aborting(target, false);
}

Result<bool> ReservationAgent::abort_has_ended(const FenceTarget& target) {
  ETCFS_TRY(const bool aborting, records_.is_aborting(target));
  if (!aborting) return true;
  const ReservationKey victim = reservation_key(fs_, target.node, target.epoch);
  if (rt::now() < aborts_.try_emplace(victim, rt::now()).first->second + abort_grace_) return false;
  ETCFS_CHECK(records_.set_aborting(target, false));
  aborts_.erase(victim);
  return true;
}

Result<void> ReservationAgent::fence(const FenceTarget& target, Time) {
  if (own_ == 0) return Reason::kNotSupported;
  ETCFS_CHECK(records_.add_preempted(target));
  ETCFS_CHECK(remove_keys(target));
  ETCFS_CHECK(verify(target));
  if (!can_abort_) return outwait_requests(target);
  ETCFS_TRY(const bool ended, abort_has_ended(target));
  if (ended) return {};
  return unverified(target, fmt::format("the abort of its commands is unconfirmed; waiting {} s",
                                        abort_grace_ / 1s));
}

bool ReservationAgent::excluded_by(const ReservationState& state) const {
  return state.type != ReservationType::kNone && !state.has(own_);
}

// Release 0.1 lets a second mount replace the host's key. The host can still write, and taking the
// registration back would shut that mount out in turn. doubt() keeps a fence from succeeding.
bool ReservationAgent::has_another_key() {
  const std::optional<ReservationKey> key = block::inspect_reservations(device_).host_key;
  if (key && !std::exchange(key_replaced_, true))
    ETCFS_LOG_WARN("this host's key was replaced, so reservations cannot fence this node",
                   field("key", key_text(*key)));
  return key.has_value();
}

Registration::Status ReservationAgent::check(bool after_conflict) {
  const Result<ReservationState> state = block::read_state(device_);
  if (!state) return Status::kIntact;  // a device that does not answer is not a conflict
  if (excluded_by(*state)) return has_another_key() ? Status::kIntact : Status::kLost;
  const bool reserved = state->type != ReservationType::kNone;
  const std::vector<std::string> paths = device_.paths();
  std::erase_if(registered_, [&](const std::string& path) {
    return after_conflict || !reserved || std::ranges::count(paths, path) == 0;
  });
  bool complete = reserved;
  for (const std::string& path : paths) {
    if (registered_.contains(path)) continue;
    const Result<void> verified = device_.send(path, {kVerify, own_});
    if (verified) registered_.insert(path);
    if (!verified && verified.error() == Reason::kConflict) complete = false;
  }
  return complete ? Status::kIntact : Status::kNeedsRepair;
}

Registration::Status ReservationAgent::repair() {
  Result<void> current = confirm_registration();
  if (const auto state = block::read_state(device_); current && state) {
    if (excluded_by(*state)) return Status::kLost;
    if (state->type == ReservationType::kNone)
      ETCFS_LOG_WARN("the device has lost its reservation; reserving it again");
    if (register_paths()) (void)reserve(*state);  // the next check finds what has failed
    current = confirm_registration();
  }
  if (current) return Status::kIntact;
  return current.error() == Reason::kFenced ? Status::kLost : Status::kNeedsRepair;
}

}  // namespace etcfs::cluster
