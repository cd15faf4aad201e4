// add, remove and replace. Each marks hosts as joining or leaving in one change of the description,
// and then carries that out, so a repeat finds what is left to do.
#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "ctl/setup/commands/commands.h"
#include "ctl/setup/commands/joining.h"
#include "ctl/setup/rules.h"
#include "rt/rt.h"

namespace etcfs::ctl::setup {
namespace {

constexpr Nanos kLeaseEndTime = 20s;

class Reshaping {
 public:
  explicit Reshaping(Coordinator& c) : c_(c), planned_(c.description()) {}

  Description& planned() { return planned_; }
  // For a new host, or one whose joining was interrupted. Returns its entry.
  Result<Host*> join(Host host);
  void leave(const std::string& id);
  void clean_up(const Host& removed) { removed_.push_back(removed); }
  Result<void> choose_members();
  Result<void> carry_out();

 private:
  std::vector<Host> hosts_of(const std::vector<std::string>& ids) const;
  const Member* member_of(const Host& host) const;
  std::vector<Host> new_members() const;
  std::vector<Host> unhealthy_members() const;
  bool goes_first(const Host& leaver) const;
  Result<void> require_stopped(const Host& leaver);
  Result<void> check_quorum() const;
  Result<void> choose_gateway();
  void show();
  Result<void> retire(const Host& host);
  Result<void> bring_in(const std::optional<Authority>& authority);
  Result<void> finish();

  Coordinator& c_;
  Description planned_;
  std::vector<std::string> joiners_, leavers_;  // ids
  std::vector<Host> removed_;                   // by an earlier run
};

Result<Host*> Reshaping::join(Host host) {
  const Host* const begun = planned_.named(host.name);
  if (begun && begun->stage == Stage::kJoining) {
    if (begun->disk != host.disk || (!host.address.empty() && host.address != begun->address))
      return invalid(host.name + " has begun to join in another way; remove it first");
    host.id = begun->id;
    host.address = begun->address;
  }
  ETCFS_CHECK(locate(c_, host));
  if (!planned_.find(host.id)) planned_.hosts.push_back(host);
  planned_.find(host.id)->ssh = host.ssh;
  joiners_.push_back(host.id);
  ETCFS_CHECK(require_distinct(planned_.staying()));
  return planned_.find(host.id);
}

void Reshaping::leave(const std::string& id) {
  planned_.find(id)->stage = Stage::kLeaving;
  leavers_.push_back(id);
}

std::vector<Host> Reshaping::hosts_of(const std::vector<std::string>& ids) const {
  std::vector<Host> hosts;
  for (const std::string& id : ids) hosts.push_back(*planned_.find(id));
  return hosts;
}

// While a leaving host and its replacement share an address, the member there is the former's.
const Member* Reshaping::member_of(const Host& host) const {
  for (const Host& other : planned_.hosts)
    if (other.id != host.id && other.address == host.address && other.stage == Stage::kLeaving)
      return nullptr;
  return host.member ? member_at(c_.survey().members, planned_.peer_url(host)) : nullptr;
}

// This command's joiners, and the active hosts that are to become members.
std::vector<Host> Reshaping::new_members() const {
  std::vector<Host> hosts = hosts_with(planned_.staying(), &Host::member);
  std::erase_if(hosts, [this](const Host& host) {
    const Member* const member = member_of(host);
    return (member && !member->learner) ||
           (host.stage == Stage::kJoining && std::ranges::count(joiners_, host.id) == 0);
  });
  return hosts;
}

// Those that this command does not remove.
std::vector<Host> Reshaping::unhealthy_members() const {
  std::vector<Host> hosts = planned_.hosts;
  std::erase_if(hosts, [this](const Host& host) {
    const Member* const member = member_of(host);
    return !member || member->learner || member->healthy ||
           std::ranges::count(leavers_, host.id) + std::ranges::count(joiners_, host.id) > 0;
  });
  return hosts;
}

Result<void> Reshaping::choose_members() {
  std::set<std::string> reachable(joiners_.begin(), joiners_.end());
  for (const Host& host : c_.reachable(planned_.staying())) reachable.insert(host.id);
  Description assigned = planned_;
  // The user has insisted already if this is a repeat.
  const bool was_pair = c_.description().staying().size() == 2;
  ETCFS_CHECK(assign_members(assigned, c_.options().allow_two || was_pair, reachable));
  // etcd accepts no member beside an unhealthy one, which must not stop a removal.
  if (!joiners_.empty() || unhealthy_members().empty()) planned_ = assigned;
  return {};
}

// A healthy member stays until its successor votes, so that the cluster can bear a failure
// meanwhile.
bool Reshaping::goes_first(const Host& leaver) const {
  const Member* const member = member_of(leaver);
  return !member || !member->healthy ||
         (!joiners_.empty() && !c_.options().write_directory.empty()) ||
         std::ranges::any_of(hosts_of(joiners_), [&](const Host& joiner) {
           return joiner.name == leaver.name || joiner.address == leaver.address;
         });
}

// The lease of a host that has just died lasts a few seconds more.
Result<void> Reshaping::require_stopped(const Host& leaver) {
  const auto remote = c_.reach(leaver);
  if (!leaver.disk || (remote && c_.options().force)) return {};
  if (remote) return c_.run({}, Step::kCheckUnused, {leaver});
  for (const Time end = rt::now() + kLeaseEndTime; c_.survey().no_quorum.empty();) {
    const Node* const node = c_.survey().node(leaver.name);
    if (!node || !node->runs) return {};
    if (node->state == "alive" || rt::now() > end)
      return invalid(fmt::format(
          "{} has the filesystem mounted, but cannot be reached: {}. Run 'systemctl disable --now "
          "etcfs@{}' there first",
          leaver.name, remote.message(), planned_.fs));
    ETCFS_CHECK(c_.take_survey());
  }
  return Err(Reason::kUnavailable, c_.survey().no_quorum);
}

// Plays the changes through in their order. The agent checks each removal again.
Result<void> Reshaping::check_quorum() const {
  std::vector<Member> members = c_.survey().members;
  const auto remove = [&](bool first) -> Result<void> {
    for (const Host& host : hosts_of(leavers_)) {
      if (!host.member || goes_first(host) != first) continue;
      const std::string url = planned_.peer_url(host);
      ETCFS_CHECK(may_remove(members, url).context("cannot remove " + host.name));
      std::erase_if(members, [&](const Member& member) { return member.peer_url == url; });
    }
    return {};
  };
  ETCFS_CHECK(remove(true));
  if (const auto unhealthy = unhealthy_members(); !unhealthy.empty() && !new_members().empty())
    return invalid("etcd accepts no member while that of " + names_of(unhealthy) +
                   " is not healthy; repair or remove it first");
  for (const Host& host : c_.reachable(new_members()))
    members.push_back({.peer_url = planned_.peer_url(host), .healthy = true});
  return remove(false);
}

// A leaving gateway goes last, unless it must make room for its replacement.
Result<void> Reshaping::choose_gateway() {
  const std::string gateway = c_.gateway()->facts().installed.host;
  if (std::ranges::count(leavers_, gateway) == 0) return {};
  for (const Host& host : c_.reachable(planned_.staying()))
    if (host.stage == Stage::kActive) {
      c_.use_gateway(**c_.reach(host));
      return {};
    }
  std::ranges::stable_partition(leavers_, [&](const std::string& id) { return id != gateway; });
  if (!goes_first(*planned_.find(gateway)) || joiners_.size() + leavers_.size() == 1) return {};
  return invalid("run this command on a host that stays in the cluster");
}

void Reshaping::show() {
  for (const Host& host : hosts_of(leavers_)) {
    const auto remote = c_.reach(host);
    c_.say(remote ? host.name + " will be unmounted and removed."
                  : fmt::format("{} will be removed, but cannot be reached: {}", host.name,
                                remote.message()));
    if (!remote && host.disk)
      c_.say("  It may still write to the disk, so this command does not confirm its fence.");
  }
  for (const Host& host : removed_) c_.say(host.name + " has been removed already.");
  c_.say("The cluster will consist of:");
  show_hosts(c_, planned_.staying());
  if (const std::vector<Host> unhealthy = unhealthy_members(); !unhealthy.empty())
    c_.say("warning: the etcd member on " + names_of(unhealthy) +
           " is not healthy, and stays; see 'etcfsctl cluster replace'");
  if (!leavers_.empty() && planned_.member_count() < 3)
    c_.say("warning: etcd will then stop when one member fails");
  if (const std::string host = planned_.backup_host(); host != c_.description().backup_host())
    c_.say(host + " takes over the daily metadata backup.");
}

Result<void> Reshaping::retire(const Host& host) {
  const std::vector<Host> reachable = c_.reachable({host});
  ETCFS_CHECK(c_.run("Unmounting on", Step::kUnmount, hosts_with(reachable, &Host::disk)));
  c_.say("Removing " + host.name + " from etcd");
  ETCFS_CHECK(c_.ask(*c_.gateway(), {}, c_.request(Step::kExpel, host.id)));
  ETCFS_CHECK(c_.run("Removing the set-up of", Step::kUninstall, reachable));
  if (reachable.empty())
    c_.say("  " + host.name + ": if it returns, run 'etcfsctl cluster leave' on it");
  return {};
}

// etcd takes one learner at a time, and an interrupted run may have left one.
Result<void> Reshaping::bring_in(const std::optional<Authority>& authority) {
  std::vector<Host> hosts = hosts_of(joiners_);
  for (const Host& host : new_members())
    if (host.stage == Stage::kActive) hosts.push_back(host);
  std::ranges::stable_partition(hosts, [this](const Host& host) { return member_of(host); });
  if (hosts.size() > joiners_.size()) {  // the members must accept the active hosts' certificates
    std::vector<Host> members = hosts_with(c_.description().hosts, &Host::member);
    std::erase_if(members, [](const Host& host) { return host.stage == Stage::kJoining; });
    ETCFS_CHECK(c_.run({}, Step::kSync, c_.reachable(members)));
  }
  for (const Host& host : hosts) {
    if (host.stage == Stage::kJoining && c_.options().write_directory.empty())
      ETCFS_CHECK(set_up_hosts(c_, {host}, issued_by(*authority, c_.options())));
    else if (host.stage == Stage::kActive && c_.reach(host))
      ETCFS_CHECK(start_members(c_, {host}));
    else if (host.stage == Stage::kActive)
      c_.say(host.name + " becomes a member within an hour, or with 'etcfsctl cluster maintain'");
  }
  return {};
}

Result<void> Reshaping::finish() {
  for (const Host& host : removed_) {
    const auto remote = c_.connect(host.ssh);
    const Installed* const installed = remote ? &(*remote)->facts().installed : nullptr;
    if (!installed || installed->description.id != planned_.id || planned_.find(installed->host))
      continue;
    c_.say("Removing the set-up of " + host.name);
    ETCFS_CHECK(c_.ask(**remote, host.name, c_.request(Step::kUninstall, {})));
  }
  const std::vector<Host> active = c_.reachable(c_.description().active());
  if (!c_.description().find(c_.gateway()->facts().installed.host) && !active.empty())
    c_.use_gateway(**c_.reach(active[0]));
  else if (!leavers_.empty() && leavers_.back() == c_.gateway()->facts().installed.host)
    c_.drop_gateway();
  ETCFS_CHECK(c_.run("Updating", Step::kSync, active));
  for (const Host& host : hosts_with(c_.description().active(), &Host::member))
    if (!c_.reach(host))
      c_.say(host.name + " learns of this within an hour, or with 'etcfsctl cluster maintain'");
  return {};
}

Result<void> Reshaping::carry_out() {
  const Options& options = c_.options();
  const bool by_file = !joiners_.empty() && !options.write_directory.empty();
  std::optional<Authority> authority;
  if (!joiners_.empty()) {
    ETCFS_TRY(authority, load_authority(options, c_.gateway()->facts().ca));
  }
  if (c_.survey().uuid.empty() && !joiners_.empty())
    return invalid("etcd has no filesystem '" + planned_.fs + "'; restore it first");
  if (!joiners_.empty()) planned_.uuid = c_.survey().uuid;  // a restore changes it
  for (const Host& host : hosts_of(leavers_)) ETCFS_CHECK(require_stopped(host));
  ETCFS_CHECK(check_quorum());
  ETCFS_CHECK(choose_gateway());
  if (!by_file) ETCFS_CHECK(check_hosts(c_, planned_, hosts_of(joiners_)));
  show();
  ETCFS_TRY(const bool confirmed, c_.confirm());
  if (!confirmed) return {};
  c_.say("Storing the plan in etcd");
  ETCFS_CHECK(c_.change([this](Description& d) { d = planned_; }));
  for (const Host& host : hosts_of(leavers_))
    if (goes_first(host)) ETCFS_CHECK(retire(host));
  ETCFS_CHECK(bring_in(authority));
  for (const Host& host : hosts_of(leavers_))
    if (!goes_first(host)) ETCFS_CHECK(retire(host));
  ETCFS_CHECK(finish());
  if (!by_file) return {};
  return write_join_files(c_, hosts_of(joiners_), issued_by(*authority, options));
}

// Marks all entries of that name but `except`. Fails if the cluster has never had the name.
Result<void> leave_by_name(Reshaping& reshaping, const Host& typed,
                           const std::string& except = {}) {
  const Description before = reshaping.planned();
  bool found = false;
  for (const Host& host : before.hosts)
    if (host.name == typed.name && host.id != except) {
      reshaping.leave(host.id);
      found = true;
    }
  if (found) return {};
  if (std::ranges::count(before.removed, typed.name) == 0 && !before.named(typed.name))
    return invalid(fmt::format("the cluster has no host {}, only {}", in_quotes(typed.name),
                               names_of(before.hosts)));
  if (!before.named(typed.name)) reshaping.clean_up(typed);
  return {};
}

}  // namespace

Result<void> add_hosts(Coordinator& c) {
  ETCFS_TRY(const std::vector<Host> hosts, parse_hosts(c.options()));
  ETCFS_CHECK(c.open_with_quorum());
  Reshaping reshaping(c);
  Description& planned = reshaping.planned();
  if (c.options().members != 0) planned.members_wanted = c.options().members;
  for (const Host& host : hosts) {
    const Host* const present = planned.named(host.name);
    if (present && present->stage == Stage::kLeaving)
      return invalid(host.name + " is leaving; repeat 'etcfsctl cluster remove' first");
    if (present && present->stage == Stage::kActive) {
      if (const auto remote = c.reach(*present); !remote && remote.error() == Reason::kNotFound)
        return invalid(host.name + " has lost its set-up; see 'etcfsctl cluster replace'");
      c.say(host.name + " belongs to the cluster already.");
      continue;
    }
    ETCFS_CHECK(reshaping.join(host));
  }
  ETCFS_CHECK(reshaping.choose_members());
  return reshaping.carry_out();
}

Result<void> remove_hosts(Coordinator& c) {
  ETCFS_TRY(const std::vector<Host> hosts, parse_hosts(c.options()));
  ETCFS_CHECK(c.open_with_quorum());
  Reshaping reshaping(c);
  for (const Host& host : hosts) ETCFS_CHECK(leave_by_name(reshaping, host));
  if (reshaping.planned().disk_hosts().empty() && !c.description().disk_hosts().empty())
    return invalid("no host with the disk would remain; see 'etcfsctl cluster leave'");
  ETCFS_CHECK(reshaping.choose_members());
  return reshaping.carry_out();
}

Result<void> replace_host(Coordinator& c) {
  const std::vector<std::string>& operands = c.options().operands;
  ETCFS_TRY(const Host typed, parse_host(operands.front()));
  ETCFS_TRY(Host successor, parse_host(operands.back()));
  ETCFS_CHECK(c.open_with_quorum());
  Reshaping reshaping(c);
  const Description before = c.description();
  const Host* const begun = before.named(successor.name);
  const bool resumes = begun && begun->stage == Stage::kJoining;
  ETCFS_CHECK(leave_by_name(reshaping, typed, resumes ? begun->id : ""));
  const Host* const old = resumes ? begun : before.named(typed.name);
  if (begun && !resumes && successor.name != typed.name) {
    // An earlier run has brought the successor in, and may have had to remove the other one yet.
    if (begun->stage != Stage::kActive || (old && old->stage != Stage::kLeaving))
      return invalid(successor.name + " belongs to the cluster already");
    return reshaping.carry_out();
  }
  if (!old) return invalid(typed.name + " has been removed; use 'etcfsctl cluster add'");
  if (operands.back() == old->name && !old->ssh.empty()) successor.ssh = old->ssh;
  if (const auto remote = c.options().write_directory.empty() ? c.connect(successor.ssh)
                                                              : Result<Remote*>(Reason::kNotFound);
      remote && successor.address.empty() &&
      std::ranges::count((*remote)->facts().addresses, old->address) > 0)
    successor.address = old->address;
  successor.disk = old->disk;
  successor.member = old->member;
  ETCFS_CHECK(reshaping.join(successor));
  return reshaping.carry_out();
}

}  // namespace etcfs::ctl::setup
