// The commands that keep a cluster as it is: certificates, etcd's program and its files.
#include <fmt/format.h>

#include <algorithm>

#include "base/figures.h"
#include "ctl/setup/commands/commands.h"
#include "ctl/setup/commands/joining.h"
#include "ctl/setup/rules.h"

namespace etcfs::ctl::setup {
namespace {

// Prints why, and returns them.
std::vector<Host> unreachable_among(Coordinator& c, std::vector<Host> hosts) {
  std::erase_if(hosts, [&c](const Host& host) {
    const auto remote = c.reach(host);
    if (!remote) c.say(host.name + " cannot be reached: " + remote.message());
    return remote.has_value();
  });
  return hosts;
}

// etcd reads its CA only when it starts.
Result<void> replace_authority(Coordinator& c) {
  const Options& options = c.options();
  const std::vector<Host> hosts = c.description().hosts;
  if (hosts != c.description().active() || !unreachable_among(c, hosts).empty())
    return invalid("a new CA needs all hosts, and none that is joining or leaving");
  ETCFS_TRY(const Authority authority, Authority::load_or_generate(options.ca_key));
  c.say("All hosts will unmount, etcd will restart with the CA in " + options.ca_key +
        ", and they will mount again.");
  ETCFS_TRY(const bool confirmed, c.confirm());
  if (!confirmed) return {};
  ETCFS_CHECK(authority.save(options.ca_key));
  const auto nodes = hosts_with(hosts, &Host::disk), members = hosts_with(hosts, &Host::member);
  ETCFS_CHECK(c.run("Unmounting on", Step::kUnmount, nodes));
  ETCFS_CHECK(c.run("Stopping etcd on", Step::kStopMember, members));
  ETCFS_CHECK(install_hosts(c, hosts, issued_by(authority, options)));
  ETCFS_CHECK(c.run("Starting etcd on", Step::kStartMember, members));
  ETCFS_CHECK(c.run("Waiting for etcd on", Step::kJoinEtcd, hosts));
  ETCFS_CHECK(c.run("Mounting on", Step::kMount, nodes));
  return c.run({}, Step::kActivate, hosts);
}

// The leader comes last, so that the leadership moves only once.
Result<void> on_each_member(Coordinator& c, std::string_view title, Step step) {
  std::vector<Host> members = hosts_with(c.description().active(), &Host::member);
  const std::vector<Host> missed = unreachable_among(c, members);
  std::ranges::stable_partition(members, [&c](const Host& host) {
    const Member* const member = member_at(c.survey().members, c.description().peer_url(host));
    return !member || !member->leader;
  });
  for (const Host& host : c.reachable(members)) ETCFS_CHECK(c.run(title, step, {host}));
  if (missed.empty()) return {};
  return Err(Reason::kUnavailable, "run this command on " + names_of(missed) + " too");
}

Result<void> on_this_host(Coordinator& c, Step step) {
  ETCFS_TRY(Remote* const here, c.connect({}));
  ETCFS_CHECK(c.ask(*here, {}, c.request(step, {})));
  return {};
}

}  // namespace

// It needs no quorum before the last step, so it also works after the certificates have expired.
Result<void> renew_certificates(Coordinator& c) {
  ETCFS_CHECK(c.open());
  ETCFS_CHECK(c.take_survey());
  if (c.options().new_ca) return replace_authority(c);
  ETCFS_TRY(const Authority authority, load_authority(c.options(), c.gateway()->facts().ca));
  const CredentialsOf credentials_of = issued_by(authority, c.options());
  const std::vector<Host> hosts = c.description().active();
  const std::vector<Host> missed = unreachable_among(c, hosts);
  const bool by_file = !missed.empty() && !c.options().write_directory.empty();
  ETCFS_CHECK(install_hosts(c, c.reachable(hosts), credentials_of));
  if (by_file) ETCFS_CHECK(write_join_files(c, missed, credentials_of));
  ETCFS_CHECK(c.run("Connecting to etcd from", Step::kActivate, c.reachable(hosts)));
  if (missed.empty() || by_file) return {};
  return Err(Reason::kUnavailable, "the certificates of " + names_of(missed) +
                                       " were not renewed; repeat this command, or use --write");
}

Result<void> upgrade_members(Coordinator& c) {
  ETCFS_CHECK(c.open_with_quorum());
  const std::uint64_t quota = c.options().quota_bytes;
  for (const Host& host : hosts_with(c.description().active(), &Host::member)) {
    const Member* const member = member_at(c.survey().members, c.description().peer_url(host));
    if (!member || !member->healthy)
      return invalid("the etcd member on " + host.name + " is not healthy");
    if (const auto remote = c.reach(host))
      ETCFS_CHECK(
          may_change_version(member->version, (*remote)->facts().etcd_version).context(host.name));
    if (quota == 0) continue;
    ETCFS_CHECK(may_interrupt(c.survey().members, member->peer_url, c.options().allow_pause));
    if (quota < c.description().quota_bytes && quota / 10 * 7 < member->file_bytes)
      return invalid(fmt::format("--quota is too small: etcd's file on {} has {}", host.name,
                                 human_bytes(member->file_bytes)));
  }
  const auto store_quota = [&] {
    return quota == 0 ? Result<void>()
                      : c.change([quota](Description& d) { d.quota_bytes = quota; });
  };
  // A full etcd stores nothing until its members have the new quota.
  const bool full = std::ranges::any_of(c.survey().members, [](const Member& member) {
    return member.alarms == std::vector<std::string>{"NOSPACE"};
  });
  if (!full) ETCFS_CHECK(store_quota());
  const std::vector<Host> hosts = c.description().active();
  ETCFS_CHECK(c.run("Updating", Step::kSync, c.reachable(hosts)));
  for (const Host& host : hosts)
    if (!c.reach(host)) c.say(host.name + " updates its units within an hour");
  ETCFS_CHECK(on_each_member(c, "Upgrading etcd on", Step::kRestartMember));
  if (!full || quota == 0) return {};
  c.say("Disarming the alarm NOSPACE");
  ETCFS_CHECK(c.ask(*c.gateway(), {}, c.request(Step::kDisarm, {})));
  return store_quota();
}

Result<void> defragment_members(Coordinator& c) {
  ETCFS_CHECK(c.open_with_quorum());
  return on_each_member(c, "Defragmenting etcd on", Step::kDefragment);
}

Result<void> maintain_this_host(Coordinator& c) { return on_this_host(c, Step::kMaintain); }
Result<void> linger_on_this_host(Coordinator& c) { return on_this_host(c, Step::kLinger); }

Result<void> leave_on_this_host(Coordinator& c) {
  ETCFS_TRY(const Remote* const here, c.connect({}));
  if (here->facts().installed.host.empty()) {
    c.say("This host belongs to no cluster.");
    return {};
  }
  c.say(
      "Unless the cluster needs it, this host will stop its mount and its etcd member, and delete "
      "their settings and keys.");
  ETCFS_CHECK(c.confirm());
  return on_this_host(c, Step::kLeave);
}

}  // namespace etcfs::ctl::setup
