#include "ctl/setup/rules.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <sstream>

#include "base/text.h"
#include "base/units.h"
#include "input/endpoint.h"

namespace etcfs::ctl::setup {
namespace {

constexpr std::uint64_t kQuotaStep = 128 * kMiB, kLargestAdvisedQuota = 8 * kGiB;
constexpr std::uint64_t kLogBytes = 512 * kMiB;  // etcd's write-ahead log
// After a snapshot, etcd keeps 5,000 entries in memory for slow members. An entry is a whole batch.
constexpr std::uint64_t kLogMemoryBytes = (kSnapshotCount + 5000) * 77 * kKiB;

struct Voters {
  std::size_t others = 0;
  std::vector<std::string> unhealthy;  // of the others
  bool includes = false;
};

Voters voters_beside(const std::vector<Member>& members, const std::string& peer_url) {
  Voters voters;
  for (const Member& member : members) {
    if (member.learner) continue;
    if (member.peer_url == peer_url) {
      voters.includes = true;
      continue;
    }
    ++voters.others;
    if (!member.healthy) voters.unhealthy.push_back(member.name);
  }
  return voters;
}

std::pair<int, int> minor_version(const std::string& version) {
  std::pair<int, int> parts;
  char dot = 0;
  std::istringstream(version) >> parts.first >> dot >> parts.second;
  return parts;
}

}  // namespace

Result<Host> parse_host(std::string_view text) {
  const std::size_t equals = text.find('=');
  Host host{.ssh = std::string(text.substr(0, equals))};
  if (!is_ssh_destination(host.ssh))
    return invalid(in_quotes(text) +
                   " is not [USER@]HOST[=ADDRESS] with a name of at most 63 letters, digits, '.', "
                   "'_' or '-'");
  host.name = host.ssh.substr(host.ssh.find('@') + 1);
  std::ranges::replace(host.name, ':', '-');
  if (equals == text.npos) return host;
  const auto address = input::parse_ip_address(text.substr(equals + 1));
  if (!address || input::is_loopback(*address))
    return invalid(in_quotes(text.substr(equals + 1)) +
                   " is not an IP address that other hosts can connect to");
  host.address = *address;
  return host;
}

Result<std::string> choose_address(const std::set<std::string>& resolved, const Facts& facts) {
  for (const std::string& address : facts.addresses)
    if (resolved.contains(address)) return address;
  if (std::ranges::count(facts.addresses, facts.ssh_address) > 0) return facts.ssh_address;
  if (facts.addresses.size() == 1) return facts.addresses[0];
  if (facts.addresses.empty()) return invalid("it has no address that other hosts can connect to");
  return invalid(fmt::format("write it as HOST=ADDRESS, with one of its addresses {}",
                             fmt::join(facts.addresses, ", ")));
}

Result<void> require_distinct(const std::vector<Host>& hosts) {
  for (auto one = hosts.begin(); one != hosts.end(); ++one)
    for (auto other = hosts.begin(); other != one; ++other) {
      if (one->name == other->name) return invalid(one->name + " is named twice");
      if (!one->address.empty() && one->address == other->address)
        return invalid(fmt::format("{} and {} have the same address {}", other->name, one->name,
                                   one->address));
    }
  return {};
}

Result<void> assign_members(Description& description, bool allow_two,
                            const std::set<std::string>& preferred) {
  const std::size_t hosts = description.staying().size();
  if (hosts == 2 && !allow_two)
    return invalid(
        "two hosts alone cannot keep a majority of etcd's members, so the failure of either one "
        "stops the other. Have a third host or a small witness without the disk, use 'etcfsctl "
        "cluster replace' for a host that has failed, or insist with --allow-two-hosts");
  for (Host& host : description.hosts) host.member = host.member || !host.disk;
  if (description.member_count() > description.members_wanted)
    return invalid(fmt::format(
        "a witness must be a member of etcd, which would then have {} instead of {}; see --members",
        description.member_count(), description.members_wanted));
  // A fourth member tolerates no more failures than three. A second one keeps a copy.
  const std::size_t wanted =
      std::min<std::size_t>(description.members_wanted, hosts == 4 ? 3 : hosts);
  for (const bool any : {false, true})
    for (Host& host : description.hosts)
      if (host.stage != Stage::kLeaving && description.member_count() < wanted &&
          (any || preferred.contains(host.id)))
        host.member = true;
  return {};
}

// A full member needs 3.5 times its quota in memory beside its log (docs/sizing.md), and its
// defragmentation makes a copy of the file.
std::uint64_t fitting_quota(const Facts& facts, bool has_disk) {
  const std::uint64_t share = facts.memory_bytes / 4 * (has_disk ? 2 : 3);
  const std::uint64_t memory = share - std::min(share, kLogMemoryBytes);
  const std::uint64_t space = facts.free_bytes - std::min(facts.free_bytes, kLogBytes);
  return std::min({memory / 7 * 2, space / 2, kLargestAdvisedQuota}) / kQuotaStep * kQuotaStep;
}

Result<void> may_remove(const std::vector<Member>& members, const std::string& peer_url) {
  const Voters voters = voters_beside(members, peer_url);
  if (!voters.includes || 2 * voters.unhealthy.size() < voters.others) return {};
  if (voters.others == 0) return invalid("it is etcd's only member; add other hosts first");
  return invalid(fmt::format("etcd would lose its quorum; repair, replace or remove {} first",
                             fmt::join(voters.unhealthy, ", ")));
}

Result<void> may_interrupt(const std::vector<Member>& members, const std::string& peer_url,
                           bool allow_pause) {
  const Voters voters = voters_beside(members, peer_url);
  if (!voters.unhealthy.empty())
    return Err(Reason::kBusy, fmt::format("the etcd member on {} is not healthy",
                                          fmt::join(voters.unhealthy, ", ")));
  if (voters.others < 2 && !allow_pause)
    return invalid(
        "with fewer than three members, etcd has no quorum meanwhile and all programs on the "
        "filesystem wait; --allow-pause accepts that");
  return {};
}

Result<void> may_change_version(const std::string& running, const std::string& installed) {
  const auto [major, minor] = minor_version(running);
  const std::pair next = minor_version(installed);
  if (next == std::pair(major, minor) || next == std::pair(major, minor + 1)) return {};
  return invalid(fmt::format(
      "etcd {} runs and {} is installed, but etcd can neither skip a minor version nor go back",
      running, installed));
}

bool needs_defragmentation(const Member& member, std::uint64_t quota_bytes) {
  return member.file_bytes > quota_bytes / 2 && member.used_bytes < member.file_bytes / 2;
}

}  // namespace etcfs::ctl::setup
