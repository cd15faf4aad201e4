// Fences with the persistent reservations of the device (docs/architecture/fencing.md).
#pragma once

#include <algorithm>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "block/reservations/operations.h"
#include "cluster/fence_agent.h"
#include "cluster/fencing/host_records.h"

namespace etcfs::cluster {

// 40 bits of a hash of filesystem and node, 24 bits of the epoch; never 0.
block::ReservationKey reservation_key(const std::string& fs, const NodeName& node, Epoch epoch);
std::optional<NodeName> key_owner(const std::string& fs, const KnownNodes& nodes,
                                  block::ReservationKey key);

// Whether in-place overwrites are safe only if every host ends its requests within longest-request.
bool needs_bounded_requests(std::string_view fence_agent, std::uint64_t features);

// How long a fence waits for the commands that the target had accepted from the fenced host.
struct FenceWaits {
  Nanos longest_request = 30s;     // if the target cannot abort them
  Nanos unconfirmed_abort = 180s;  // if no node has seen the abort end; longest_request at least
};

class ReservationAgent final : public FenceAgent, public Registration {
 public:
  ReservationAgent(block::Reservations& device, meta::Kv& kv, const std::string& fs,
                   FenceWaits waits = {})
      : device_(device),
        records_(kv, fs),
        fs_(fs),
        longest_request_(waits.longest_request),
        abort_grace_(std::max(waits.unconfirmed_abort, waits.longest_request)) {}

  // Fail if `node` must not mount on this host. The message follows the device's name. Block.
  Result<void> check_mount(const NodeName& node, const block::ReservationReport& report);
  Result<void> check_reload(const NodeName& node, const block::ReservationReport& report);

  Result<void> enter(const FenceTarget& self) override;
  void resume(const FenceTarget& self) override;
  std::string problem() const override { return problem_; }
  void leave() override;
  // Waits out `longest_request` even if that ends after the deadline.
  Result<void> fence(const FenceTarget& target, Time deadline) override;
  Registration* registration() override { return this; }
  std::set<NodeName> shut_out(const std::map<NodeName, Epoch>& last) override;

  Status check(bool after_conflict) override;
  Status repair() override;

 private:
  Result<void> register_paths();
  void unregister_paths();
  Result<void> confirm_registration();
  Result<void> reserve(const block::ReservationState& state);
  Result<bool> preempt(block::ReservationKey victim);
  Result<void> probe_preempt();
  Result<void> remove_earlier_keys(const block::ReservationState& state);
  Result<void> register_anew();
  Result<void> remove_keys(const FenceTarget& target);
  Result<void> verify(const FenceTarget& target);
  Result<void> outwait_requests(const FenceTarget& target);
  Result<bool> abort_has_ended(const FenceTarget& target);
  bool has_another_key();
  Result<void> step(const char* command, Result<void> result);
  bool excluded_by(const block::ReservationState& state) const;
  std::string doubt(const FenceTarget& target, const block::ReservationState& state,
                    const KnownNodes& nodes) const;

  block::Reservations& device_;
  HostRecords records_;
  const std::string fs_;
  const Nanos longest_request_, abort_grace_;
  std::map<block::ReservationKey, Time> aborts_;  // unconfirmed ones, and when we first saw them
  bool can_abort_ = true;                         // until the target has rejected PREEMPT AND ABORT
  bool knows_abort_ = false;                      // a preempt has settled that
  bool key_replaced_ = false;
  FenceTarget self_;
  block::ReservationKey own_ = 0;     // 0: not registered
  std::set<std::string> registered_;  // paths that had `own_` when last checked
  std::string problem_;
};

}  // namespace etcfs::cluster
