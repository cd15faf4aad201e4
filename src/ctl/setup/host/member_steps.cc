// The steps that concern this host's etcd member.
#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <nlohmann/json.hpp>

#include "base/figures.h"
#include "base/text.h"
#include "ctl/setup/authority.h"
#include "ctl/setup/host/steps.h"
#include "ctl/setup/rules.h"
#include "input/small_file.h"
#include "input/values.h"
#include "meta/etcd/credentials.h"

namespace etcfs::ctl::setup {
namespace {

// The unit refuses to start a member without a log, which could vote against what it once stored.
const std::string kFirstStartPermit = "/run/etcfs-etcd.new";
const std::string kTurnKey = "/etcfs-cluster/turn";
const std::string kCopy = "/var/lib/etcfs-etcd/recovery", kCopyUnit = "etcfs-etcd-recovery.service";
const std::string kCopyDatabase = kCopy + "/member/snap/db";
constexpr Nanos kCopyLimit = 3600s;  // for a step that reads the whole database

// A recovery or a replacement gets a new directory, and the old one stays as it is.
std::string data_directory(const Description& d, const Host& own) {
  return fmt::format("/var/lib/etcfs-etcd/{}-{}", d.token, own.id);
}

bool has_log(const std::string& directory) { return file_exists(directory + "/member/wal"); }

// The settings that `upgrade` brings to a running member, as NAME=VALUE.
std::vector<std::string> changeable_settings(const Description& d) {
  return {fmt::format("ETCD_QUOTA_BACKEND_BYTES={}", d.quota_bytes),
          fmt::format("ETCD_SNAPSHOT_COUNT={}", kSnapshotCount),
          // It compares hashes that each compaction computes anyway. etcd's other two checks read
          // the whole database.
          "ETCD_EXPERIMENTAL_COMPACT_HASH_CHECK_ENABLED=true",
          "ETCD_PEER_CRL_FILE=" + kRevocationFile};
}

// `initial` counts only at the first start.
std::string member_settings(const Description& d, const Host& own, const std::string& initial) {
  std::string text = "# 'etcfsctl cluster' writes this file. Put other settings into a drop-in.\n";
  const auto set = [&text](std::string_view name, const auto& value) {
    text += fmt::format("ETCD_{}={}\n", name, value);
  };
  set("NAME", own.name);
  set("DATA_DIR", data_directory(d, own));
  set("LISTEN_CLIENT_URLS", d.client_url(own));
  set("ADVERTISE_CLIENT_URLS", d.client_url(own));
  set("LISTEN_PEER_URLS", d.peer_url(own));
  set("INITIAL_ADVERTISE_PEER_URLS", d.peer_url(own));
  set("INITIAL_CLUSTER", initial);
  set("INITIAL_CLUSTER_STATE", own.founder ? "new" : "existing");
  set("INITIAL_CLUSTER_TOKEN", d.token);
  set("ENABLE_GRPC_GATEWAY", "false");
  set("PEER_CERT_ALLOWED_CN", kMemberCommonName);
  for (const std::string side : {"", "PEER_"}) {
    set(side + "CLIENT_CERT_AUTH", "true");
    set(side + "TRUSTED_CA_FILE", kMemberCaFile);
    set(side + "CERT_FILE", kMemberFile);
    set(side + "KEY_FILE", kMemberFile);
  }
  for (const std::string& setting : changeable_settings(d)) text += setting + '\n';
  return text;
}

Result<void> write_settings(const Description& d, const Host& own, std::string initial = {}) {
  if (initial.empty()) initial = own.founder ? d.founders : own.name + '=' + d.peer_url(own);
  ETCFS_CHECK(write_revocations(d));
  return input::write_small_file(kMemberSettings, member_settings(d, own, initial), 0644);
}

// "/proc/PID" of the member; empty if it does not run.
std::string member_process(const StepContext& c) {
  const auto shown = c.installation.systemctl({"show", "--value", "-pMainPID", kMemberUnit});
  const std::string pid = last_line(shown.value_or("0"));
  return pid == "0" ? "" : "/proc/" + pid;
}

bool runs_with(const std::string& process, const std::string& setting) {
  return input::read_small_file(process + "/environ").value_or("").find(setting + '\0') !=
         std::string::npos;
}

Err lost_data(const Host& own) {
  return invalid(
      fmt::format("its etcd member has lost its data; run 'etcfsctl cluster {} {}' on another host",
                  own.stage == Stage::kActive ? "replace" : "remove", own.name));
}

// A member refuses this host's certificate until it has read that the host is to be a member.
Result<void> check_admitted(const StepContext& c, const Host& own) {
  ETCFS_TRY(const auto credentials,
            meta::etcd::Credentials::load(
                {.ca_file = kMemberCaFile, .cert_file = kMemberFile, .key_file = kMemberFile}));
  ETCFS_TRY(const std::vector<Member> members, c.etcd.examine_members());
  for (const Host& host : c.description().active()) {
    const Member* const member = member_at(members, c.description().peer_url(host));
    if (!member || !member->healthy || host.id == own.id) continue;
    ETCFS_TRY(const input::Endpoint peer, input::parse_endpoint(member->peer_url));
    if (meta::etcd::http_get(peer, credentials.tls_files(), "/version", 5s).empty())
      return Err(Reason::kUnavailable,
                 fmt::format("the etcd member on {} does not accept this host yet; run 'etcfsctl "
                             "cluster maintain' there",
                             host.name));
  }
  return {};
}

// A learner copies the data without counting for the quorum. Returns --initial-cluster.
Result<std::string> add_as_learner(const StepContext& c, const Host& own) {
  const std::string url = c.description().peer_url(own);
  std::vector<Member> members;
  ETCFS_CHECK(c.patiently([&]() -> Result<void> {
    ETCFS_TRY(members, c.etcd.list_members());
    const Member* const listed = member_at(members, url);
    if (listed) return listed->learner ? Result<void>() : lost_data(own);
    ETCFS_CHECK(c.etcd.call({"member", "add", own.name, "--learner", "--peer-urls=" + url}));
    return Err(Reason::kRetry, "etcd does not list the new member");
  }));
  std::vector<std::string> initial;
  for (const Member& member : members)
    initial.push_back((member.peer_url == url ? own.name : member.id) + '=' + member.peer_url);
  return input::join_list(initial);
}

// Only the leader accepts a promotion while authentication is enabled.
Result<void> promote(const StepContext& c, const Host& own) {
  ETCFS_TRY(const std::vector<Member> members, c.etcd.list_members());
  const Member* const listed = member_at(members, c.description().peer_url(own));
  if (!listed) return lost_data(own);
  if (!listed->learner) return {};
  Result<std::string> promoted = Reason::kUnavailable;
  for (Member other : members) {
    c.etcd.examine(other);
    if (other.leader) promoted = c.etcd.call({"member", "promote", listed->id}, other.client_url);
  }
  return promoted ? Result<void>() : promoted.failure();
}

Result<void> await_health(const StepContext& c, const Host& own) {
  Member member{.client_url = c.description().client_url(own)};
  c.etcd.examine(member);
  if (member.healthy) return {};
  return Err(Reason::kUnavailable,
             "its etcd member is not ready: " + c.installation.last_message_of(kMemberUnit));
}

// etcd must hold the description before the other hosts go on.
Result<void> publish_description(const StepContext& c, const Host& own) {
  ETCFS_TRY(const auto stored, c.etcd.load());
  Description local = c.description();
  if (stored && stored->recoveries >= local.recoveries) return {};
  if (!stored && local.revision != 0) return invalid("etcd has lost the cluster's description");
  if (!own.member) return Err(Reason::kNotFound, "etcd's members have not been set up yet");
  if (!stored) ETCFS_CHECK(c.etcd.enable_authentication());
  local.revision = stored ? stored->revision : 0;
  return c.etcd.store(local);
}

// Hosts that act on their own exclude each other with a key, whose lease outlasts the work. A full
// etcd stores no key, and then only a user's command gets here.
Result<void> take_turn(const StepContext& c, const Host& own) {
  const auto lease = c.etcd.call({"--write-out=simple", "lease", "grant", "1800"});
  if (!lease && c.request.step != Step::kMaintain && lease.error() == Reason::kMetadataFull)
    return {};
  if (!lease) return lease.failure();
  const std::string id = lease->substr(lease->find(' ') + 1, 16);
  ETCFS_TRY(const std::string reply,
            c.etcd.call({"--write-out=simple", "txn"}, {}, 10s,
                        fmt::format("create(\"{0}\") = \"0\"\n\nput {0} {1} --lease={2}\n\n"
                                    "get {0}\n\n",
                                    kTurnKey, own.user(), id)));
  if (reply.starts_with("SUCCESS")) return {};
  ETCFS_CHECK(c.etcd.call({"lease", "revoke", id}));
  if (last_line(reply) == own.user()) return {};
  return Err(Reason::kBusy, last_line(reply) + " is restarting or defragmenting its etcd member");
}

Result<void> end_turn(const StepContext& c, const Host& own) {
  const auto ended =
      c.etcd.call({"txn"}, {}, 10s,
                  fmt::format("value(\"{0}\") = \"{1}\"\n\ndel {0}\n\n\n", kTurnKey, own.user()));
  return ended || ended.error() == Reason::kMetadataFull ? Result<void>() : ended.failure();
}

// Runs `work`, which makes the member unavailable, while all others are healthy.
Result<void> interrupt_member(const StepContext& c, const Host& own,
                              const std::function<Result<void>()>& work) {
  const std::string url = c.description().peer_url(own);
  const auto guarded = [&]() -> Result<void> {
    ETCFS_TRY(const std::vector<Member> members, c.etcd.examine_members());
    ETCFS_CHECK(may_interrupt(members, url, c.request.allow_pause));
    c.etcd.take_leadership_from(members, url);
    ETCFS_CHECK(work());
    return c.patiently([&] { return await_health(c, own); });
  };
  ETCFS_CHECK(c.patiently([&] { return take_turn(c, own); }));
  const Result<void> done = guarded();
  const Result<void> ended = end_turn(c, own);
  return done ? ended : done;
}

}  // namespace

Result<void> start_member(const StepContext& c) {
  ETCFS_TRY(const Host own, c.installation.host());
  if (!own.member) return {};
  const std::string directory = data_directory(c.description(), own);
  const bool first = !has_log(directory);
  std::string initial;
  if (first && c.installation.state().started == directory) return lost_data(own);
  if (first && own.founder) {
    // The others do not run yet, unless this host was wiped.
    const auto stored = c.etcd.load(/*stale=*/true);
    if (!stored && stored.error() == Reason::kAccess) return stored.failure();
    ETCFS_TRY(const Host now, c.installation.host());
    if (now.stage != Stage::kJoining || !now.founder) return lost_data(own);
  } else if (first) {
    if (own.stage == Stage::kActive)
      ETCFS_CHECK(c.patiently([&] { return check_admitted(c, own); }));
    ETCFS_TRY(initial, add_as_learner(c, own));
  }
  ETCFS_CHECK(write_settings(c.description(), own, initial));
  if (first) ETCFS_CHECK(input::write_small_file(kFirstStartPermit, "", 0644));
  ETCFS_CHECK(c.installation.enable(kMemberUnit));
  if (first || !runs_with(member_process(c), "ETCD_DATA_DIR=" + directory))
    ETCFS_CHECK(c.installation.systemctl({"restart", kMemberUnit}));
  ETCFS_CHECK(c.patiently([&]() -> Result<void> {
    if (has_log(directory)) return {};
    return Err(Reason::kIo, "etcd does not start: " + c.installation.last_message_of(kMemberUnit));
  }));
  ETCFS_CHECK(c.installation.note_started(directory));
  ::unlink(kFirstStartPermit.c_str());
  return {};
}

Result<void> resume_member(const StepContext& c) {
  ETCFS_TRY(const Host own, c.installation.host());
  if (!has_log(data_directory(c.description(), own))) return invalid("its member has no data");
  return start_member(c);
}

Result<void> join_etcd(const StepContext& c) {
  ETCFS_TRY(const Host own, c.installation.host());
  ETCFS_CHECK(c.patiently([&]() -> Result<void> {
    ETCFS_CHECK(publish_description(c, own));
    if (!own.member) return {};
    ETCFS_CHECK(promote(c, own));
    return await_health(c, own);
  }));
  ETCFS_CHECK(c.installation.host());
  return {};
}

Result<void> restart_member(const StepContext& c) {
  ETCFS_TRY(const Host own, c.installation.host());
  const std::string process = member_process(c);
  Description wanted = c.description();
  if (c.request.quota_bytes != 0) wanted.quota_bytes = c.request.quota_bytes;
  std::error_code ignored;
  if (std::ranges::all_of(
          changeable_settings(wanted),
          [&](const std::string& setting) { return runs_with(process, setting); }) &&
      std::filesystem::equivalent(process + "/exe", kEtcdPrograms + "etcd", ignored)) {
    c.reply.notes.emplace_back("its member is up to date");
    ETCFS_CHECK(c.patiently([&] { return await_health(c, own); }));
    return end_turn(c, own);  // of an interrupted run
  }
  return interrupt_member(c, own, [&]() -> Result<void> {
    ETCFS_CHECK(write_settings(wanted, own));
    ETCFS_CHECK(c.installation.systemctl({"restart", kMemberUnit}));
    return {};
  });
}

Result<void> defragment_member(const StepContext& c) {
  ETCFS_TRY(const Host own, c.installation.host());
  Member before{.client_url = c.description().client_url(own)}, after = before;
  c.etcd.examine(before);
  if (free_bytes_for_etcd() < before.used_bytes / 4 * 5)
    return invalid("/var/lib/etcfs-etcd has no room for a copy of the database");
  ETCFS_CHECK(interrupt_member(c, own, [&]() -> Result<void> {
    ETCFS_CHECK(c.etcd.call({"defrag"}, before.client_url, kCopyLimit));
    return {};
  }));
  c.etcd.examine(after);
  c.reply.notes.push_back(fmt::format("etcd's file went from {} to {}",
                                      human_bytes(before.file_bytes),
                                      human_bytes(after.file_bytes)));
  return {};
}

// A member that has started without a quorum serves no request, and its database can lag behind its
// log. An etcd without a network therefore applies the log to a copy.
Result<void> copy_member(const StepContext& c) {
  ETCFS_TRY(const Host own, c.installation.host());
  (void)c.installation.systemctl({"stop", kCopyUnit});  // of an interrupted run
  ETCFS_CHECK(c.programs.run({"rm", "-rf", kCopy}, kCopyLimit));
  ETCFS_CHECK(
      c.programs.run({"cp", "-a", data_directory(c.description(), own), kCopy}, kCopyLimit));
  if (!c.programs.run(
          {"systemd-run", "--collect", "--unit=" + kCopyUnit, "--service-type=notify",
           "--uid=" + kEtcdAccount, "--working-directory=" + kCopy, "-pTimeoutStartSec=30min",
           kEtcdPrograms + "etcd", "--force-new-cluster", "--data-dir=.",
           "--listen-peer-urls=unix://peer:0", "--listen-client-urls=unix://client:0",
           "--advertise-client-urls=unix://client:0",
           fmt::format("--quota-backend-bytes={}", c.description().quota_bytes)},
          kCopyLimit))
    return Err(Reason::kIo,
               "etcd cannot read its data: " + c.installation.last_message_of(kCopyUnit));
  ETCFS_CHECK(c.installation.systemctl({"stop", kCopyUnit}));
  ETCFS_TRY(const std::string output, c.programs.run({kEtcdPrograms + "etcdutl", "snapshot",
                                                      "status", "-wjson", kCopyDatabase},
                                                     kCopyLimit));
  const auto status = nlohmann::json::parse(output, nullptr, /*allow_exceptions=*/false);
  if (!status.contains("revision")) return invalid("cannot understand etcdutl");
  c.reply.revision = status.at("revision");
  return {};
}

// Until the installation has the new description, a repeat finds the old member unchanged.
Result<void> restore_member(const StepContext& c) {
  ETCFS_TRY(const Host own, c.installation.host());
  const Description& next = c.request.description;
  const std::string previous = data_directory(c.description(), own);
  const std::string directory = data_directory(next, own), url = next.peer_url(own);
  const std::string partial = kCopy + "/restored";
  ETCFS_CHECK(c.programs.run(
      {kEtcdPrograms + "etcdutl", "snapshot", "restore", kCopyDatabase, "--skip-hash-check",
       "--name=" + own.name, "--data-dir=" + partial, "--initial-cluster=" + own.name + '=' + url,
       "--initial-advertise-peer-urls=" + url, "--initial-cluster-token=" + next.token},
      kCopyLimit));
  ETCFS_CHECK(c.programs.run({"chown", "-R", kEtcdAccount + ':', partial}, kCopyLimit));
  if (::rename(partial.c_str(), directory.c_str()) != 0) return system_failure(directory);
  ETCFS_CHECK(sync_filesystem_of(directory));
  ETCFS_CHECK(c.programs.run({"rm", "-rf", kCopy}, kCopyLimit));
  c.reply.notes.push_back("its previous data stays in " + previous);
  return c.installation.adopt(next);
}

}  // namespace etcfs::ctl::setup
