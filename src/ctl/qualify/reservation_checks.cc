// Tries every reservation command that a mount sends, and lets each host fence the other.
//
// Within this file, kNotSupported is a finding about the disk, which both hosts learn. Any other
// failure ends the run without a verdict.
#include <spdlog/fmt/fmt.h>

#include "block/reservations/operations.h"
#include "ctl/qualify/trial.h"
#include "ctl/qualify/trial_keys.h"

namespace etcfs::ctl::qualify {
namespace {

Err finding(std::string_view text) { return {Reason::kNotSupported, text}; }

Result<void> accepted(const char* command, const Result<void>& done) {
  if (done) return {};
  if (done.error() == Reason::kNotSupported)
    return finding(fmt::format("the disk rejects {}", command));
  if (done.error() == Reason::kConflict)
    return finding(fmt::format("{} meets a reservation conflict", command));
  return done.context(command);
}

class ReservationTrial {
  using Action = block::ReservationAction;
  using Task = std::function<Result<void>()>;

 public:
  ReservationTrial(Trial& trial, block::Reservations& device) : trial_(trial), device_(device) {}

  Result<bool> run() {
    struct Stage {
      const char* name;
      Result<void> (ReservationTrial::*check)();
      const char *passed, *advice;
    };
    constexpr const char* kEnable =
        "fence-agent=pr cannot work. See whether the target can enable this.";
    for (const Stage& stage : std::initializer_list<Stage>{
             {"pr-register", &ReservationTrial::register_first_host,
              "the disk accepts a key with 'persist through power loss'", kEnable},
             {"pr-host-identity", &ReservationTrial::register_second_host,
              "each host has a registration of its own",
              "For fence-agent=pr, give each host its own initiator name or NVMe host id."},
             {"pr-reserve", &ReservationTrial::reserve,
              "the disk has the type 'write exclusive, all registrants'", kEnable},
             {"pr-replace", &ReservationTrial::replace_keys,
              "the disk replaces a key with 'ignore existing key'", kEnable},
             {"pr-fence", &ReservationTrial::fence_both,
              "each host was preempted, could not write, and registered again",
              "Do not use fence-agent=pr with this disk."}}) {
      const Result<void> done = (this->*stage.check)();
      if (!done && done.error() != Reason::kNotSupported) return done.failure();
      trial_.checks.push_back(doctor::verdict(stage.name, done.has_value(), Level::kWarning,
                                              done ? stage.passed : done.message(), stage.advice));
      if (!done) return false;
    }
    ETCFS_CHECK(describe_target());
    return true;
  }

 private:
  block::ReservationKey key(int seat) const { return trial_key(trial_.meeting.run(), seat, use_); }

  // Runs `task` on one host, unless another program has begun to use the disk.
  Result<void> on(int seat, const Task& task) {
    const auto guarded = [&]() -> Result<std::string> {
      ETCFS_CHECK(trial_.area.verify());
      ETCFS_CHECK(require_only_trial_keys(device_, trial_.meeting.run()));
      const Result<void> done = task();
      if (done) return std::string();
      if (done.error() == Reason::kNotSupported) return done.message();
      return done.failure();
    };
    ETCFS_TRY(const std::string problem, trial_.meeting.turn(seat, guarded));
    if (problem.empty()) return {};
    return finding(trial_.hosts.at(seat) + ": " + problem);
  }

  Result<void> replace_key(int seat) {
    for (const std::string& path : device_.paths())
      ETCFS_CHECK(accepted("REGISTER with 'ignore existing key'",
                           device_.send(path, {Action::kReplace, key(seat)})));
    return {};
  }

  // Some arrays share one registration among a host's paths, and refuse a second plain REGISTER.
  Result<void> register_host(int seat) {
    bool first = true;
    for (const std::string& path : device_.paths())
      ETCFS_CHECK(std::exchange(first, false)
                      ? accepted("REGISTER with 'persist through power loss'",
                                 device_.send(path, {Action::kRegister, key(seat)}))
                      : accepted("REGISTER on a further path, also with 'ignore existing key'",
                                 block::register_path(device_, path, key(seat))));
    return {};
  }

  Result<void> require_keys(bool first, bool second) {
    ETCFS_TRY(const auto state, block::read_state(device_).context("READ KEYS"));
    if (state.has(key(0)) != first || state.has(key(1)) != second)
      return finding("the disk lists the wrong keys: " + block::keys_text(state.keys));
    if (reserved_ && state.type != block::ReservationType::kAllRegistrants)
      return finding("the disk does not have the reservation");
    return {};
  }

  Result<void> register_first_host() {
    return on(0, [&] { return register_host(0); });
  }

  // A mount tells in the same way whether another node uses this host's registration.
  Result<void> register_second_host() {
    return on(1, [&]() -> Result<void> {
      if (block::inspect_reservations(device_).host_key)
        return finding("the disk takes this host for the other one");
      ETCFS_CHECK(register_host(1));
      return require_keys(true, true);
    });
  }

  Result<void> reserve() {
    reserved_ = true;
    ETCFS_CHECK(on(0, [&] {
      return accepted("RESERVE with 'write exclusive, all registrants'",
                      block::send_on_any_path(device_, {Action::kReserve, key(0)}));
    }));
    return on(1, [&] { return require_keys(true, true); });
  }

  Result<void> replace_keys() {
    use_ = KeyUse::kReplacement;
    for (const int seat : {0, 1}) ETCFS_CHECK(on(seat, [&] { return replace_key(seat); }));
    return on(0, [&] { return require_keys(true, true); });
  }

  Result<void> preempt(int seat, block::ReservationKey victim) {
    const Result<block::Preemption> done = block::preempt(device_, key(seat), victim);
    if (!done) return accepted("PREEMPT, with and without ABORT", done.error());
    aborts_ &= done->aborts;
    return {};
  }

  Result<void> write_as_registrant() {
    const Result<Nanos> written = trial_.area.write(0, kScratchBlocks, true);
    if (written) return {};
    if (written.error() != Reason::kConflict) return written.failure();
    return finding("the disk refuses the write of a registered host");
  }

  // Several times, because a multipath map may choose another path each time.
  Result<void> write_as_victim(unsigned round) {
    for (std::size_t i = 0; i < 4 * device_.paths().size(); i++) {
      const Result<Nanos> written = trial_.area.write(round, kScratchBlocks, false);
      if (written) return finding("the disk accepts a write after this host was preempted");
      if (written.error() != Reason::kConflict && written.error() != Reason::kIo)
        return written.failure();
    }
    return {};
  }

  Result<void> fence(int victim) {
    const int survivor = 1 - victim;
    const unsigned round = ++trial_.rounds;
    ETCFS_CHECK(on(victim, [&] { return write_as_registrant(); }));
    ETCFS_CHECK(on(survivor, [&]() -> Result<void> {
      // A mount begins with this probe.
      ETCFS_CHECK(preempt(survivor, trial_key(trial_.meeting.run(), 0, KeyUse::kNeverRegistered)));
      ETCFS_CHECK(preempt(survivor, key(victim)));
      return require_keys(survivor == 0, survivor == 1);
    }));
    ETCFS_CHECK(on(victim, [&] { return write_as_victim(round); }));
    ETCFS_CHECK(on(survivor, [&]() -> Result<void> {
      ETCFS_TRY(const std::uint64_t arrived, trial_.area.count(round));
      if (arrived > 0) return finding("a refused write of the preempted host has reached the disk");
      return write_as_registrant();
    }));
    return on(victim, [&]() -> Result<void> {
      ETCFS_CHECK(register_host(victim));
      return write_as_registrant();
    });
  }

  // Seat 0 has created the reservation, which must outlast its key.
  Result<void> fence_both() {
    ETCFS_CHECK(fence(1));
    return fence(0);
  }

  Result<bool> on_both_hosts(bool holds) {
    ETCFS_TRY(const Meeting::Texts answers, trial_.meeting.exchange(holds ? "yes" : "no"));
    return answers == Meeting::Texts{"yes", "yes"};
  }

  Result<void> describe_target() {
    ETCFS_TRY(const auto state, block::read_state(device_).context("READ KEYS"));
    ETCFS_TRY(const bool aborts, on_both_hosts(aborts_));
    ETCFS_TRY(const bool persistent, on_both_hosts(state.persistent));
    trial_.checks.push_back(doctor::verdict("pr-abort", aborts, Level::kWarning,
                                            aborts
                                                ? "the disk accepts PREEMPT AND ABORT"
                                                : "the disk has PREEMPT, but no PREEMPT AND ABORT",
                                            "Each fence waits for longest-request. Keep that above "
                                            "the time for which the storage can hold a write."));
    trial_.checks.push_back(doctor::verdict(
        "pr-persistence", persistent, Level::kWarning,
        persistent ? "the disk reports that it keeps reservations through a power loss"
                   : "the disk reports that it forgets reservations when it restarts",
        "Switch fenced hosts off before you restart the target."));
    trial_.checks.push_back(
        {"pr-limits", Level::kSkipped,
         fmt::format(
             "the disk holds {} registrations; its limit and the effect of a detach are not tested",
             state.keys.size())});
    return {};
  }

  Trial& trial_;
  block::Reservations& device_;
  KeyUse use_ = KeyUse::kFirst;
  bool reserved_ = false, aborts_ = true;
};

}  // namespace

Result<bool> check_reservations(Trial& trial, block::Reservations& device) {
  return ReservationTrial(trial, device).run();
}

}  // namespace etcfs::ctl::qualify
