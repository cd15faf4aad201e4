// recover: brings etcd's quorum back. Restarting the members loses nothing. A new etcd from one
// survivor can lose commits, so it needs the user's word on every host that cannot be reached.
#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "ctl/setup/commands/commands.h"
#include "ctl/setup/commands/joining.h"
#include "rt/rt.h"

namespace etcfs::ctl::setup {
namespace {

constexpr Nanos kMinorityWait = 10s;  // members that this command cannot reach may be starting

bool includes(const std::vector<Host>& hosts, const Host& host) {
  return std::ranges::count(hosts, host.id, &Host::id) > 0;
}

bool is_named(const std::vector<std::string>& names, const Host& host) {
  return std::ranges::count(names, host.name) > 0;
}

const Member* replying_member(const Coordinator& c, const Host& host) {
  const Member* const member = member_at(c.survey().members, c.description().peer_url(host));
  return host.member && member && !member->version.empty() ? member : nullptr;
}

// Those that are up. A restart of a member that is still loading its data would only delay it.
// Adds the hosts whose member has its data to `resumed`.
Result<void> restart_members(Coordinator& c, std::vector<Host>& resumed) {
  const std::vector<Host> started = c.reachable(hosts_with(c.description().hosts, &Host::member));
  c.say("Starting etcd on " + names_of(started));
  for (const Host& host : started) {
    const auto asked = c.ask(**c.reach(host), host.name, c.request(Step::kResumeMember, host.id));
    if (!asked) c.say("  " + asked.message());
    if (asked) resumed.push_back(host);
  }
  c.say("Waiting for a quorum");
  for (const Time begin = rt::now();;) {
    ETCFS_CHECK(c.take_survey());
    const auto running = std::ranges::count_if(c.description().hosts, [&](const Host& host) {
      return includes(resumed, host) || replying_member(c, host);
    });
    const bool majority = 2 * running > std::ssize(c.survey().members);
    if (c.survey().no_quorum.empty() ||
        rt::now() - begin > (majority ? c.options().wait : kMinorityWait))
      return {};
  }
}

Result<void> check_names(const Coordinator& c, const std::vector<Host>& resumed) {
  for (const Host& host : resumed)
    if (is_named(c.options().operands, host))
      return invalid(
          host.name +
          " is not lost: its etcd member has its data. Check the network and 'journalctl "
          "-u etcfs-etcd' there, or power it off");
  for (const auto* names : {&c.options().operands, &c.options().stopped})
    for (const std::string& name : *names) {
      const Host* const host = c.description().named(name);
      if (!host)
        return invalid(fmt::format("the cluster has no host {}, only {}", in_quotes(name),
                                   names_of(c.description().hosts)));
      if (host->member && names == &c.options().stopped)
        return invalid("--stopped: " + name + " is a member of etcd; reach it, or name it as lost");
    }
  return {};
}

// A member that has started without a quorum does not reply.
Result<std::vector<Host>> find_survivors(Coordinator& c, const std::vector<Host>& resumed) {
  const Options& options = c.options();
  const std::vector<Host> hosts = c.description().hosts;
  std::vector<Host> survivors, unexplained;
  for (const Host& host : hosts) {
    const Member* const member = replying_member(c, host);
    const auto remote = c.reach(host);
    if (is_named(options.operands, host)) {
      if (member) return invalid(host.name + " is not lost: its etcd member replies");
    } else if (remote && host.member && (includes(resumed, host) || options.dry_run)) {
      if (!member || !member->learner) survivors.push_back(host);
    } else if (host.member || (!remote && !is_named(options.stopped, host))) {
      c.say(fmt::format("  {}: {}", host.name,
                        remote ? "its etcd member does not run" : remote.message()));
      unexplained.push_back(host);
    }
  }
  if (survivors.empty())
    return invalid("no member has survived; see docs/runbooks/cluster.md#if-no-member-is-left");
  if (2 * survivors.size() > c.survey().members.size())
    return invalid(
        "a majority of the members runs, but has no quorum; check the network, and the "
        "certificates with 'etcfsctl doctor'");
  if (!unexplained.empty())
    return invalid(fmt::format(
        "etcd has no quorum. Bringing {} back loses nothing. Otherwise name each host that is off "
        "for good as an argument, and each other one that has unmounted with --stopped",
        names_of(unexplained)));
  return survivors;
}

// Returns the one whose member has committed most.
Result<Host> copy_survivors(Coordinator& c, const std::vector<Host>& survivors) {
  c.say("Copying etcd's data on " + names_of(survivors));
  std::vector<std::int64_t> revisions;
  for (const Host& host : survivors) {
    ETCFS_TRY(const Reply reply,
              c.ask(**c.reach(host), host.name, c.request(Step::kCopyMember, host.id)));
    c.say(fmt::format("  {}: revision {}", host.name, reply.revision));
    revisions.push_back(reply.revision);
  }
  return *(survivors.begin() + (std::ranges::max_element(revisions) - revisions.begin()));
}

Description recovered_description(const Coordinator& c, const Host& survivor) {
  Description next = c.description();
  next.token = new_id();
  next.revision = 0;
  next.recoveries++;
  next.unchecked = true;
  next.founders.clear();
  next.erase_hosts([&](const Host& host) { return is_named(c.options().operands, host); });
  next.removed.insert(next.removed.end(), c.options().operands.begin(), c.options().operands.end());
  for (Host& host : next.hosts) host.founder = false;
  // The survivor stays, even if it was about to be replaced.
  next.erase_hosts([&](const Host& host) {
    return host.id != survivor.id &&
           (host.name == survivor.name || host.address == survivor.address);
  });
  next.find(survivor.id)->stage = Stage::kActive;
  next.seed = survivor.id;
  return next;
}

// Returns false after --dry-run.
Result<bool> rebuild_etcd(Coordinator& c, const std::vector<Host>& resumed) {
  ETCFS_CHECK(check_names(c, resumed));
  ETCFS_TRY(const std::vector<Host> survivors, find_survivors(c, resumed));
  const std::vector<Host> reachable = c.reachable(c.description().hosts);
  std::vector<Host> lost = c.description().hosts;
  std::erase_if(lost, [&](const Host& host) { return !is_named(c.options().operands, host); });
  c.say(fmt::format(
      "warning: a new etcd will be made from the data of {}. It lacks whatever only {} had "
      "committed.",
      names_of(survivors), names_of(lost)));
  c.say("Synced changes can be lost, and files can then show the bytes of other files.");
  c.say(fmt::format("All hosts will unmount. {} must be off for good, or detached from the disk.",
                    names_of(lost)));
  ETCFS_TRY(const bool confirmed, c.confirm(c.description().fs));
  if (!confirmed) return false;
  ETCFS_CHECK(c.take_survey());  // the user may have taken long
  if (!c.survey().no_quorum.empty()) {
    ETCFS_CHECK(c.run("Unmounting on", Step::kUnmount, hosts_with(reachable, &Host::disk)));
    ETCFS_CHECK(c.take_survey());
  }
  if (c.survey().no_quorum.empty()) {
    c.say("The quorum is back, so no committed change is lost.");
    return true;
  }
  ETCFS_CHECK(find_survivors(c, resumed));  // a lost member may have returned
  ETCFS_CHECK(c.run("Stopping etcd on", Step::kStopMember, hosts_with(reachable, &Host::member)));
  ETCFS_TRY(const Host survivor, copy_survivors(c, survivors));
  c.use_gateway(**c.reach(survivor));
  const Description next = recovered_description(c, survivor);
  ETCFS_CHECK(c.run("Making a new etcd on", Step::kRestore, {survivor},
                    [&next](const Host&, Request& request) {
                      request.description = next;
                      return Result<void>();
                    }));
  ETCFS_CHECK(c.run("Removing the set-up of", Step::kUninstall, c.reachable(lost)));
  return true;
}

// The first mount after a recovery checks the filesystem against the device.
Result<void> restart_cluster(Coordinator& c) {
  std::vector<Host> hosts = c.reachable(c.description().active());
  if (c.description().unchecked) {
    std::ranges::stable_partition(
        hosts, [&c](const Host& host) { return host.id == c.description().seed; });
    ETCFS_CHECK(start_members(c, hosts));
    ETCFS_CHECK(c.change([](Description&) {}));  // deletes the users of the lost hosts
  }
  for (const Host& host : hosts_with(hosts, &Host::disk))
    ETCFS_CHECK(
        c.run(c.description().unchecked ? "Checking the filesystem and mounting on" : "Mounting on",
              Step::kMount, {host}));
  return c.run("Updating", Step::kActivate, hosts);
}

}  // namespace

Result<void> recover_cluster(Coordinator& c) {
  ETCFS_CHECK(c.open());
  c.reachable(c.description().hosts);  // one may know of an interrupted recovery
  if (!c.description().formatted)
    return invalid("the cluster is not complete; repeat 'etcfsctl cluster create' or 'join'");
  std::vector<Host> resumed;
  ETCFS_CHECK(c.options().dry_run ? c.take_survey() : restart_members(c, resumed));
  if (c.survey().no_quorum.empty()) {
    c.say("etcd has a quorum.");
    if (!c.options().operands.empty())
      c.say(
          "No host is removed. For one that is lost, use 'etcfsctl cluster replace' or 'remove'.");
    if (c.options().dry_run) return {};
  } else {
    ETCFS_TRY(const bool rebuilt, rebuild_etcd(c, resumed));
    if (!rebuilt) return {};
  }
  return restart_cluster(c);
}

}  // namespace etcfs::ctl::setup
