// The steps that change which hosts belong to the cluster, and that keep a host up to date.
#include <fmt/format.h>

#include <algorithm>

#include "ctl/removal/forget.h"
#include "ctl/setup/authority.h"
#include "ctl/setup/host/steps.h"
#include "ctl/setup/rules.h"
#include "input/small_file.h"

namespace etcfs::ctl::setup {
namespace {

constexpr Nanos kLingerTime = 20s;

Result<void> remove_member(const StepContext& c, const Host& host) {
  const std::string url = c.description().peer_url(host);
  ETCFS_TRY(const std::vector<Member> members, c.etcd.examine_members());
  const Member* const listed = member_at(members, url);
  if (!listed) return {};
  ETCFS_CHECK(may_remove(members, url).context("cannot remove " + host.name));
  c.etcd.take_leadership_from(members, url);
  const auto other = std::ranges::find_if(
      members, [&](const Member& member) { return member.healthy && member.peer_url != url; });
  if (other == members.end()) return Err(Reason::kUnavailable, "no other member is healthy");
  ETCFS_CHECK(c.etcd.call({"member", "remove", listed->id}, other->client_url, 10s));
  return {};
}

// `prefix` is below the filesystem's. With an endpoint, it reads that member's copy.
Result<bool> has_keys(const StepContext& c, const std::string& prefix,
                      const std::string& endpoint = {}) {
  ETCFS_TRY(const std::string keys,
            c.etcd.call({"--write-out=simple", "get", "--prefix", "--keys-only", "--limit=1",
                         endpoint.empty() ? "--consistency=l" : "--consistency=s",
                         meta::Keys(c.description().fs).prefix() + prefix},
                        endpoint));
  return !last_line(keys).empty();
}

}  // namespace

Result<void> store_description(const StepContext& c) {
  ETCFS_CHECK(c.patiently([&] {
    const Result<void> stored = c.etcd.store(c.request.description);
    return !stored && stored.error() == Reason::kConflict ? invalid(stored.message()) : stored;
  }));
  return c.patiently([&] { return c.etcd.follow_hosts(); });
}

Result<void> activate_host(const StepContext& c) {
  ETCFS_TRY(const std::string certificate, input::read_small_file(kClientFile));
  ETCFS_TRY(const std::int64_t expiry, expiry_of(certificate));
  ETCFS_CHECK(c.patiently([&] {
    return c.etcd.update([&](Description& d) {
      Host* const own = d.find(c.installation.state().host);
      if (!own || own->stage == Stage::kLeaving) return;
      own->stage = Stage::kActive;
      own->certificates_expire = expiry;
    });
  }));
  return c.installation.follow_description();
}

Result<void> sync_host(const StepContext& c) {
  ETCFS_CHECK(c.patiently([&] { return c.etcd.refresh(); }));
  ETCFS_TRY(const Host own, c.installation.host());
  ETCFS_CHECK(c.installation.follow_description());
  // An administrator who has disabled the service may mount in another way.
  if (!own.disk || !c.installation.systemctl({"is-enabled", mount_service_of(c.description())}))
    return {};
  return guard_mount_point(c);
}

// Nothing here confirms a fence: forget_node() refuses a node that may still write.
Result<void> expel_host(const StepContext& c) {
  ETCFS_CHECK(c.patiently([&] { return c.etcd.refresh(); }));
  if (const Host* const found = c.description().find(c.request.host)) {
    const Host host = *found;
    if (host.stage != Stage::kLeaving) return invalid(host.name + " is not leaving");
    if (host.member) ETCFS_CHECK(c.patiently([&] { return remove_member(c, host); }));
    if (host.disk && c.description().named(host.name)->id == host.id)
      ETCFS_CHECK(with_filesystem(c, [&](const Context& context) {
        const Result<void> forgotten = forget_node(context, host.name);
        return forgotten || forgotten.failure().has_message()
                   ? 0
                   : context.fail_etcd(forgotten.error());
      }));
    ETCFS_CHECK(c.patiently([&] {
      return c.etcd.update([&](Description& d) {
        d.erase_hosts([&](const Host& other) { return other.id == host.id; });
        if (std::ranges::count(d.removed, host.name) == 0) d.removed.push_back(host.name);
      });
    }));
  }
  return c.patiently([&] { return c.etcd.follow_hosts(); });
}

Result<void> uninstall_host(const StepContext& c) {
  const std::string data = c.installation.state().started;
  ETCFS_CHECK(unmount_filesystem(c));
  ETCFS_CHECK(release_mount_point(c));
  ETCFS_CHECK(c.installation.uninstall());
  if (file_exists(data)) c.reply.notes.push_back("its etcd member's data stays in " + data);
  return {};
}

// The last hosts of a cluster that is taken apart have no quorum, so their own member's copy must
// do.
Result<void> leave_cluster(const StepContext& c) {
  if (!c.installation.exists()) return {};
  const auto stored = c.etcd.load(/*stale=*/true);
  const bool removed = !c.installation.host() || (!stored && stored.error() == Reason::kAccess);
  if (!removed && (c.description().formatted || !c.description().uuid.empty())) {
    Result<bool> in_use = has_keys(c, "super");
    if (!in_use) in_use = has_keys(c, "super", c.description().client_url(*c.installation.host()));
    if (!in_use)
      return invalid(in_use.message() +
                     ", so the cluster may still need this host; run 'etcfsctl cluster remove' for "
                     "it on another host");
    if (*in_use)
      return invalid(
          "this host belongs to a cluster with a filesystem; see 'etcfsctl cluster remove', or "
          "'etcfsctl destroy'");
  }
  return uninstall_host(c);
}

Result<void> maintain_host(const StepContext& c) {
  ETCFS_CHECK(sync_host(c));
  ETCFS_CHECK(c.etcd.follow_hosts());
  ETCFS_TRY(const Host own, c.installation.host());
  if (!own.member || own.stage != Stage::kActive) return {};
  ETCFS_TRY(const std::vector<Member> members, c.etcd.examine_members());
  const std::string url = c.description().peer_url(own);
  const Member* const listed = member_at(members, url);
  if (!listed || listed->learner) {
    c.reply.notes.emplace_back("it becomes a member of etcd");
    ETCFS_CHECK(start_member(c));
    return join_etcd(c);
  }
  if (!needs_defragmentation(*listed, c.description().quota_bytes) ||
      !may_interrupt(members, url, /*allow_pause=*/false))
    return {};
  return defragment_member(c);
}

// When all hosts shut down together, the slower ones still need a quorum to unmount.
Result<void> linger_at_shutdown(const StepContext& c) {
  ETCFS_TRY(const Finished state, c.programs.attempt({"systemctl", "is-system-running"}, 5s));
  if (last_line(state.output) != "stopping") return {};
  for (const Time end = rt::now() + kLingerTime;
       rt::now() < end && has_keys(c, "live/").value_or(false);)
    ETCFS_CHECK(c.programs.pause(500ms));
  return {};
}

}  // namespace etcfs::ctl::setup
