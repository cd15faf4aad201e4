// create and join: a new cluster, over ssh or from one file for each host.
#include <fmt/format.h>

#include <algorithm>
#include <filesystem>

#include "base/figures.h"
#include "ctl/setup/commands/commands.h"
#include "ctl/setup/commands/joining.h"
#include "ctl/setup/rules.h"
#include "input/values.h"

namespace etcfs::ctl::setup {
namespace {

constexpr std::uint64_t kQuotaOfUnknownHosts = kGiB;
constexpr std::int64_t kFounderFileSeconds = 24L * 3600;

Result<Description> wanted_description(const Options& options) {
  std::string mountpoint = std::filesystem::path(options.mountpoint).lexically_normal();
  if (mountpoint.size() > 1 && mountpoint.ends_with('/')) mountpoint.pop_back();
  Description wanted{.id = new_id(),
                     .token = new_id(),
                     .port = static_cast<std::uint16_t>(options.port),
                     .quota_bytes = options.quota_bytes,
                     .members_wanted = options.members != 0 ? options.members : 3,
                     .fs = options.fs,
                     .device = options.device,
                     .mountpoint = mountpoint.empty() ? "/mnt/" + options.fs : mountpoint,
                     .mount_options = options.mount_options,
                     .fence_agent = options.fence_agent};
  ETCFS_TRY(wanted.hosts, parse_hosts(options));
  ETCFS_CHECK(assign_members(wanted, options.allow_two));
  ETCFS_CHECK(wanted.validate_filesystem());
  std::error_code ignored;
  if (std::filesystem::weakly_canonical(std::filesystem::absolute(options.ca_key, ignored), ignored)
          .string()
          .starts_with(wanted.mountpoint + '/'))
    return invalid("--ca-key: the mount at " + wanted.mountpoint + " would hide that file");
  return wanted;
}

// Returns the argument that differs, or null.
const char* difference(const Description& wanted, const Description& begun,
                       const Options& options) {
  const auto same_host = [](const Host& a, const Host& b) {
    return a.name == b.name && a.disk == b.disk && a.address == b.address;
  };
  if (!std::ranges::is_permutation(wanted.hosts, begun.hosts, same_host)) return "hosts";
  for (const auto& [name, differs] :
       {std::pair{"--fs", wanted.fs != begun.fs},
        {"--device", wanted.device != begun.device},
        {"--mountpoint", wanted.mountpoint != begun.mountpoint},
        {"--options", wanted.mount_options != begun.mount_options},
        {"--port", wanted.port != begun.port},
        {"--members", wanted.members_wanted != begun.members_wanted},
        {"--quota", options.quota_bytes != 0 && wanted.quota_bytes != begun.quota_bytes},
        {"--fence-agent",
         wanted.fence_agent != kChosenFenceAgent && wanted.fence_agent != begun.fence_agent}})
    if (differs) return name;
  return nullptr;
}

Result<void> choose_quota(Coordinator& c, Description& wanted) {
  if (wanted.quota_bytes != 0) return {};
  wanted.quota_bytes = c.options().write_directory.empty() ? UINT64_MAX : kQuotaOfUnknownHosts;
  for (const Host& host : hosts_with(wanted.hosts, &Host::member)) {
    const auto remote = c.reach(host);
    if (!remote) continue;  // it gets a file
    const Facts& facts = (*remote)->facts();
    wanted.quota_bytes = std::min(wanted.quota_bytes, fitting_quota(facts, host.disk));
    if (facts.etcd_version.empty()) return invalid(host.name + ": install the package etcfs-etcd");
    if (wanted.quota_bytes == 0)
      return invalid(
          fmt::format("{}: {} of memory and {} free in /var/lib are too little for etcd; "
                      "--quota insists",
                      host.name, human_bytes(facts.memory_bytes), human_bytes(facts.free_bytes)));
  }
  return {};
}

// Takes up the description of an earlier run, from the hosts or from their files. Returns the
// certificate of its CA, or nothing for a first run.
Result<std::string> resume(Coordinator& c, const std::vector<Host>& hosts) {
  std::string certificate;
  for (const Host& host : hosts) {
    const auto remote = c.reach(host);
    if (remote && !(*remote)->facts().installed.host.empty()) {
      c.learn((*remote)->facts().installed.description);
      if (certificate.empty()) certificate = (*remote)->facts().ca;
    }
    if (const std::string path = join_file_of(c.options(), host);
        !remote && ::access(path.c_str(), F_OK) == 0) {
      ETCFS_TRY(const Request written, read_join_file(path));
      c.learn(written.description);
      if (certificate.empty()) certificate = written.credentials.ca;
    }
  }
  return certificate;
}

Result<Authority> plan_cluster(Coordinator& c) {
  const Options& options = c.options();
  ETCFS_TRY(Description wanted, wanted_description(options));
  for (Host& host : wanted.hosts) ETCFS_CHECK(locate(c, host));
  ETCFS_CHECK(require_distinct(wanted.hosts));
  ETCFS_TRY(const std::string certificate, resume(c, wanted.hosts));
  if (!c.description().id.empty()) {
    if (const char* const argument = difference(wanted, c.description(), options))
      return invalid(fmt::format(
          "{} a cluster for '{}' with other {}. Repeat the first command, use 'etcfsctl cluster "
          "add', or start again {}",
          options.write_directory.empty() ? "some of these hosts belong to" : "the directory has",
          c.description().fs, argument,
          options.write_directory.empty() ? "after 'etcfsctl cluster leave' on each"
                                          : "with an empty directory"));
    for (const Host& host : wanted.hosts)
      if (const auto remote = c.reach(host)) c.assign(*c.description().named(host.name), **remote);
    return load_authority(options, certificate);
  }
  ETCFS_CHECK(choose_quota(c, wanted));
  std::vector<std::string> founders;
  for (Host& host : wanted.hosts)
    if ((host.founder = host.member)) founders.push_back(host.name + '=' + wanted.peer_url(host));
  wanted.founders = input::join_list(founders);
  ETCFS_CHECK(wanted.validate());
  c.learn(wanted);
  return Authority::load_or_generate(options.ca_key);
}

void show_cluster(const Coordinator& c) {
  const Description& d = c.description();
  c.say(fmt::format("The filesystem '{}' on {} {} mounted at {}, also at boot.", d.fs, d.device,
                    d.formatted ? "exists, and will be" : "will be made and", d.mountpoint));
  show_hosts(c, d.hosts);
  c.say(fmt::format("etcd uses the ports {} and {}, TLS, a user for each host, and a quota of {}.",
                    d.port, d.port + 1, human_bytes(d.quota_bytes)));
  c.say("The fence agent is " + (d.fence_agent == kChosenFenceAgent
                                     ? "pr if the disk has persistent reservations, and else none."
                                     : d.fence_agent + '.'));
  c.say(d.backup_host() + " backs up the metadata daily, into /var/lib/etcfs-backup.");
  if (d.disk_hosts().size() == 1 && !d.formatted)
    c.say("warning: one host cannot test whether the disk can be shared");
}

}  // namespace

Result<void> create_cluster(Coordinator& c) {
  const Options& options = c.options();
  ETCFS_TRY(const Authority authority, plan_cluster(c));
  const std::vector<Host> hosts = c.description().hosts;
  if (options.write_directory.empty()) ETCFS_CHECK(check_hosts(c, c.description(), hosts));
  show_cluster(c);
  c.say("The key of the cluster's CA goes only to " + options.ca_key +
        ". Keep it safe: new hosts and new certificates need it.");
  ETCFS_TRY(const bool confirmed, c.confirm());
  if (!confirmed) return {};
  ETCFS_CHECK(authority.save(options.ca_key));
  if (!options.write_directory.empty())
    return write_join_files(c, hosts, issued_by(authority, options));
  ETCFS_TRY(Remote* const first, c.reach(hosts[0]));
  c.use_gateway(*first);
  return set_up_hosts(c, hosts, issued_by(authority, options));
}

Result<void> join_cluster(Coordinator& c) {
  ETCFS_TRY(const Request file, read_join_file(c.options().operands.at(0)));
  const Host host = *file.description.find(file.host);
  ETCFS_TRY(Remote* const here, c.connect({}));
  c.assign(host, *here);
  c.learn(file.description);
  if (here->facts().installed.host == host.id) c.learn(here->facts().installed.description);
  if (here->facts().installed.host == host.id && here->facts().ca != file.credentials.ca)
    return invalid("the file is from another CA than this host's certificates");
  // A reinstalled founder would start without its log, and vote against what it once stored.
  if (host.founder && here->facts().installed.host != host.id &&
      here->facts().time > file.written + kFounderFileSeconds)
    return invalid(
        "the file is over a day old. For a cluster that has run, use 'etcfsctl cluster "
        "replace'; otherwise repeat 'create'");
  ETCFS_CHECK(check_hosts(c, c.description(), {host}));
  show_cluster(c);
  c.say("This host is " + host.name + '.');
  ETCFS_TRY(const bool confirmed, c.confirm());
  if (!confirmed) return {};
  c.use_gateway(*here);
  const auto credentials_of = [&file](const Host&) { return file.credentials; };
  if (host.stage == Stage::kJoining) return set_up_hosts(c, {host}, credentials_of);
  ETCFS_CHECK(install_hosts(c, {host}, credentials_of));
  return c.run({}, Step::kActivate, {host});
}

}  // namespace etcfs::ctl::setup
