#include "ctl/setup/commands/joining.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/figures.h"
#include "ctl/output.h"
#include "ctl/setup/rules.h"
#include "input/endpoint.h"
#include "input/small_file.h"
#include "rt/rt.h"

namespace etcfs::ctl::setup {
namespace {

constexpr std::int64_t kLargestClockErrorSeconds = 12 * 3600;
constexpr Nanos kCheckTime = 180s;

// An earlier part that the machine had in this cluster, and that has ended or is about to.
bool is_obsolete(const Installed& installed, const Description& current) {
  const Host* const former = current.find(installed.host);
  return !installed.host.empty() && installed.description.id == current.id &&
         !installed.description.is_newer_than(current) &&
         (!former || former->stage == Stage::kLeaving);
}

Result<void> check_facts(const Description& planned, const Host& host, const Facts& facts) {
  const Installed& installed = facts.installed;
  if (facts.etcd_version.empty()) return invalid("install the package etcfs-etcd");
  if (std::abs(facts.time - rt::Runtime::current().wall_now().sec) > kLargestClockErrorSeconds)
    return invalid("its clock says " + utc({facts.time}) + ", so it would refuse the certificates");
  if (installed.host.empty() && host.stage != Stage::kJoining)
    return invalid("it has lost its set-up; run 'etcfsctl cluster replace " + host.name + "'");
  if (!installed.host.empty() && installed.host != host.id && !is_obsolete(installed, planned))
    return invalid(
        fmt::format("it is set up already for the filesystem '{}'; see 'etcfsctl "
                    "cluster leave'",
                    installed.description.fs));
  return {};
}

}  // namespace

Result<std::vector<Host>> parse_hosts(const Options& options) {
  std::vector<Host> hosts;
  for (const auto* list : {&options.operands, &options.witnesses})
    for (const std::string& text : *list) {
      ETCFS_TRY(hosts.emplace_back(), parse_host(text));
      hosts.back().disk = list == &options.operands;
    }
  ETCFS_CHECK(require_distinct(hosts));
  return hosts;
}

Result<void> locate(Coordinator& c, Host& host) {
  if (host.id.empty()) host.id = new_id();
  const std::set<std::string> resolved = addresses_of(host.ssh);
  if (!c.options().write_directory.empty()) {
    host.ssh.clear();
    if (host.address.empty() && resolved.size() == 1 && !input::is_loopback(*resolved.begin()))
      host.address = *resolved.begin();
    if (!host.address.empty()) return {};
    return invalid(host.name + " does not resolve to one usable address; write HOST=ADDRESS");
  }
  ETCFS_TRY(Remote* const remote, c.connect(host.ssh).context(host.name));
  c.assign(host, *remote);
  if (host.address.empty()) {
    ETCFS_TRY(host.address, choose_address(resolved, remote->facts()).context(host.name));
  }
  return {};
}

Result<void> check_hosts(Coordinator& c, const Description& planned,
                         const std::vector<Host>& hosts) {
  std::vector<std::string> problems;
  std::map<const Remote*, std::string> machines;
  Request request = c.request(Step::kCheck, {});
  request.description = planned;
  for (const Host& host : hosts) request.running.push_back(host.id);
  for (const Host& host : planned.hosts)
    if (const Member* member = member_at(c.survey().members, planned.peer_url(host));
        member && member->healthy)
      request.running.push_back(host.id);
  for (const Host& host : hosts) {
    ETCFS_TRY(Remote* const remote, c.reach(host));
    if (!machines.emplace(remote, host.name).second)
      return invalid(machines.at(remote) + " and " + host.name + " are the same machine");
    const Facts& facts = remote->facts();
    if (const auto fit = check_facts(planned, host, facts); !fit) {
      problems.push_back(host.name + ": " + fit.message());
      continue;
    }
    request.host = host.id;
    ETCFS_TRY(Reply reply, remote->ask(request, rt::now() + kCheckTime).context(host.name));
    if (!reply.error.empty()) reply.notes.push_back(reply.error);
    for (const std::string& note : reply.notes) problems.push_back(host.name + ": " + note);
    if (host.member && fitting_quota(facts, host.disk) < planned.quota_bytes)
      c.say(
          fmt::format("warning: {} has {} of memory and {} free in /var/lib, which is little for "
                      "a quota of {}",
                      host.name, human_bytes(facts.memory_bytes), human_bytes(facts.free_bytes),
                      human_bytes(planned.quota_bytes)));
  }
  if (problems.size() == 1) return invalid(problems[0]);
  for (const std::string& problem : problems) c.say(problem);
  if (problems.empty()) return {};
  return invalid(
      fmt::format("the hosts have these {} problems; nothing was done", problems.size()));
}

void show_hosts(const Coordinator& c, const std::vector<Host>& hosts) {
  for (const Host& host : hosts)
    c.say(fmt::format("  {} ({}): {}", host.name, host.address,
                      !host.disk    ? "etcd member without the disk"
                      : host.member ? "mount and etcd member"
                                    : "mount"));
}

Result<Authority> load_authority(const Options& options, const std::string& certificate) {
  if (::access(options.ca_key.c_str(), F_OK) != 0 && errno == ENOENT)
    return invalid("--ca-key: this machine has no " + options.ca_key +
                   ". The cluster needs the file that 'create' has written: run the command where "
                   "it is. If it is lost, see 'etcfsctl cluster renew --new-ca'");
  ETCFS_TRY(Authority authority, Authority::load(options.ca_key));
  if (authority.certificate() == certificate) return authority;
  return invalid("--ca-key: " + options.ca_key + " is not the CA of this cluster");
}

CredentialsOf issued_by(const Authority& authority, const Options& options) {
  return [authority, days = options.days](const Host& host) { return authority.issue(host, days); };
}

std::string join_file_of(const Options& options, const Host& host) {
  return options.write_directory + '/' + host.name + ".join";
}

Result<Request> read_join_file(const std::string& path) {
  ETCFS_TRY(const std::string text, input::read_small_file(path));
  ETCFS_TRY(Request request, decode<Request>(text).context(path));
  ETCFS_CHECK(request.description.validate().context(path));
  if (!request.description.find(request.host) || !expiry_of(request.credentials.client) ||
      !expiry_of(request.credentials.member) || !expiry_of(request.credentials.ca))
    return invalid(path + ": it is damaged");
  return request;
}

Result<void> write_join_files(Coordinator& c, const std::vector<Host>& hosts,
                              const CredentialsOf& credentials_of) {
  for (const Host& host : hosts) {
    Request request = c.request(Step::kInstall, host.id);
    ETCFS_TRY(request.credentials, credentials_of(host));
    request.written = rt::Runtime::current().wall_now().sec;
    const std::string path = join_file_of(c.options(), host);
    ETCFS_CHECK(input::write_small_file(path, encode(request) + '\n', 0600));
    c.say("Wrote " + path);
  }
  c.say(fmt::format(
      "Copy each file to its host, run 'etcfsctl cluster join FILE' there{}, and delete the files: "
      "they hold keys.",
      c.description().formatted ? "" : " at about the same time"));
  return {};
}

Result<void> install_hosts(Coordinator& c, const std::vector<Host>& hosts,
                           const CredentialsOf& credentials_of) {
  return c.run("Installing certificates on", Step::kInstall, hosts,
               [&](const Host& host, Request& request) -> Result<void> {
                 ETCFS_TRY(request.credentials, credentials_of(host));
                 return {};
               });
}

Result<void> start_members(Coordinator& c, const std::vector<Host>& hosts) {
  const std::vector<Host> founders = hosts_with(hosts, &Host::founder);
  ETCFS_CHECK(c.run("Starting etcd on", Step::kStartMember, founders));
  ETCFS_CHECK(
      c.run("Waiting for a quorum, and enabling authentication on", Step::kJoinEtcd, founders));
  for (const Host& host : hosts) {
    if (host.founder) continue;
    if (host.member) ETCFS_CHECK(c.run("Starting etcd on", Step::kStartMember, {host}));
    ETCFS_CHECK(c.run("Waiting for etcd on", Step::kJoinEtcd, {host}));
  }
  return {};
}

Result<void> set_up_hosts(Coordinator& c, const std::vector<Host>& hosts,
                          const CredentialsOf& credentials_of) {
  for (const Host& host : hosts) {
    ETCFS_TRY(const Remote* const remote, c.reach(host));
    if (is_obsolete(remote->facts().installed, c.description()))
      ETCFS_CHECK(c.run("Removing the previous set-up of", Step::kUninstall, {host}));
  }
  ETCFS_CHECK(install_hosts(c, hosts, credentials_of));
  ETCFS_CHECK(start_members(c, hosts));
  const std::vector<Host> nodes = hosts_with(hosts, &Host::disk);
  if (!c.description().formatted)
    ETCFS_CHECK(c.run("Testing the disk and making the filesystem on", Step::kFormat, nodes));
  for (const Host& host : nodes) ETCFS_CHECK(c.run("Mounting on", Step::kMount, {host}));
  return c.run("Enabling the timers on", Step::kActivate, hosts);
}

std::vector<Host> hosts_with(std::vector<Host> hosts, bool Host::*role) {
  std::erase_if(hosts, [role](const Host& host) { return !(host.*role); });
  return hosts;
}

}  // namespace etcfs::ctl::setup
