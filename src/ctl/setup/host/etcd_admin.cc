#include "ctl/setup/host/etcd_admin.h"

#include <fmt/format.h>
#include <openssl/evp.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/text.h"
#include "input/members_file.h"
#include "input/values.h"

namespace etcfs::ctl::setup {
namespace {

using JsonValue = nlohmann::json;

const std::string kDescriptionKey = "/etcfs-cluster/description";

bool mentions(const Err& failure, std::string_view text) {
  return failure.message().find(text) != std::string::npos;
}

// `read` may assume the reply's structure.
template <class Read>
auto from_reply(const Result<std::string>& reply, Read read)
    -> Result<decltype(read(JsonValue()))> {
  if (!reply) return reply.failure();
  try {
    return read(JsonValue::parse(*reply));
  } catch (const JsonValue::exception& error) {
    return invalid(fmt::format("cannot understand etcdctl: {}", error.what()));
  }
}

std::string text_of_base64(const std::string& encoded) {
  std::string text(encoded.size(), '\0');
  EVP_DecodeBlock(reinterpret_cast<unsigned char*>(text.data()),
                  reinterpret_cast<const unsigned char*>(encoded.data()),
                  static_cast<int>(encoded.size()));
  text.resize(std::min(text.size(), text.find('\0')));
  return text;
}

std::string first_url(const JsonValue& member, const char* field) {
  return member.contains(field) ? member.at(field).at(0).get<std::string>() : "";
}

}  // namespace

std::vector<std::string> EtcdAdmin::endpoints() const {
  const Description& description = installation_.description();
  return input::with_known_members(description.endpoints(), members_file_of(description));
}

Common EtcdAdmin::connection() const {
  return {.endpoints = endpoints(),
          .fs_name = installation_.description().fs,
          .ca_file = kCaFile,
          .cert_file = kClientFile,
          .key_file = kClientFile};
}

Result<std::string> EtcdAdmin::call(Arguments arguments, const std::string& endpoint, Nanos limit,
                                    std::string_view input) const {
  if (!installation_.exists()) return invalid("this host belongs to no cluster");
  arguments.insert(
      arguments.begin(),
      {kEtcdPrograms + "etcdctl", "--cacert=" + kCaFile, "--cert=" + kClientFile,
       "--key=" + kClientFile, "--write-out=json",
       fmt::format("--command-timeout={}ms", limit / 1ms),
       "--endpoints=" + (endpoint.empty() ? input::join_list(endpoints()) : endpoint)});
  ETCFS_TRY(const Finished done, programs_.attempt(arguments, limit + 30s, input));
  if (done.status == 0) return done.output;
  std::string cause = last_line(done.errors);
  if (cause.starts_with("Error: ")) cause.erase(0, 7);
  if (cause.ends_with("permission denied"))
    return Err(Reason::kAccess,
               "the cluster has removed this host; run 'etcfsctl cluster leave' on it");
  if (cause.find("database space exceeded") != std::string::npos)
    return Err(Reason::kMetadataFull, "etcd: " + cause);
  if (cause.ends_with("context deadline exceeded"))
    cause = done.errors.find("certificate") != std::string::npos
                ? "a certificate is refused; see 'etcfsctl doctor'"
                : "no reply from a member with a quorum";
  return Err(Reason::kUnavailable, "etcd: " + cause);
}

Result<std::optional<Description>> EtcdAdmin::load(bool stale, const std::string& endpoint) {
  const auto reply =
      call({"get", kDescriptionKey, stale ? "--consistency=s" : "--consistency=l"}, endpoint);
  ETCFS_TRY(const meta::KeyValue stored, from_reply(reply, [](const JsonValue& found) {
              if (!found.contains("kvs")) return meta::KeyValue();
              const JsonValue& item = found.at("kvs").at(0);
              return meta::KeyValue{
                  .value = text_of_base64(item.at("value")),
                  .mod_revision = Revision{item.at("mod_revision").get<std::int64_t>()}};
            }));
  if (stored.mod_revision.v == 0) return std::optional<Description>();
  ETCFS_TRY(Description description, decode<Description>(stored.value).context(kDescriptionKey));
  ETCFS_CHECK(description.validate());
  if (description.id != installation_.description().id)
    return invalid("etcd belongs to another cluster than this host");
  description.revision = stored.mod_revision.v;
  ETCFS_CHECK(installation_.adopt(description));
  return std::optional(description);
}

Result<void> EtcdAdmin::refresh() {
  ETCFS_TRY(const auto stored, load());
  if (!stored) return Err(Reason::kNotFound, "etcd has no description of the cluster yet");
  return {};
}

// Reading it back resolves a lost reply, and gives the installation the new revision.
Result<void> EtcdAdmin::store(Description description) {
  ETCFS_CHECK(description.validate());
  const std::int64_t expected = std::exchange(description.revision, 0);
  const auto written =
      from_reply(call({"txn"}, {}, 10s,
                      fmt::format("mod(\"{0}\") = \"{1}\"\n\nput {0} '{2}'\n\n\n", kDescriptionKey,
                                  expected, encode(description))),
                 [](const JsonValue& reply) { return reply.value("succeeded", false); });
  ETCFS_TRY(auto stored, load());
  if (stored) stored->revision = 0;
  if (written.value_or(false) || stored == description) return {};
  if (!written) return written.failure();
  return Err(Reason::kConflict, "the cluster has changed meanwhile");
}

Result<void> EtcdAdmin::update(const std::function<void(Description&)>& change) {
  ETCFS_CHECK(refresh());
  Description changed = installation_.description();
  change(changed);
  return changed == installation_.description() ? Result<void>() : store(changed);
}

Result<std::vector<Member>> EtcdAdmin::list_members() const {
  return from_reply(call({"member", "list"}), [](const JsonValue& reply) {
    std::vector<Member> members;
    for (const JsonValue& item : reply.at("members"))
      members.push_back({.id = fmt::format("{:x}", item.at("ID").get<std::uint64_t>()),
                         .name = item.value("name", ""),
                         .peer_url = first_url(item, "peerURLs"),
                         .client_url = first_url(item, "clientURLs"),
                         .learner = item.value("isLearner", false)});
    return members;
  });
}

Result<std::vector<Member>> EtcdAdmin::examine_members() const {
  ETCFS_TRY(std::vector<Member> members, list_members());
  for (Member& member : members) examine(member);
  return members;
}

void EtcdAdmin::examine(Member& member) const {
  if (member.name.empty()) member.name = member.peer_url;
  if (member.client_url.empty()) return;
  const auto replied =
      from_reply(call({"endpoint", "status"}, member.client_url), [&](const JsonValue& reply) {
        const JsonValue& status = reply.at(0).at("Status");
        const auto number = [&](const char* field) {
          return status.value(field, std::uint64_t{0});
        };
        const auto id = status.at("header").at("member_id").get<std::uint64_t>();
        if (!member.id.empty() && member.id != fmt::format("{:x}", id)) return false;
        member.version = status.at("version");
        member.leader = number("leader") == id;
        member.learner = status.value("isLearner", false);
        member.file_bytes = number("dbSize");
        member.used_bytes = number("dbSizeInUse");
        for (const char* alarm : {"NOSPACE", "CORRUPT"})
          if (status.value("errors", JsonValue()).dump().find(alarm) != std::string::npos)
            member.alarms.emplace_back(alarm);
        return number("leader") != 0;
      });
  member.healthy = replied.value_or(false) && !member.learner &&
                   call({"get", kDescriptionKey, "--keys-only"}, member.client_url);
}

void EtcdAdmin::take_leadership_from(const std::vector<Member>& members,
                                     const std::string& peer_url) const {
  const auto leader = std::ranges::find(members, true, &Member::leader);
  if (leader == members.end() || leader->peer_url != peer_url) return;
  for (const Member& other : members)
    if (other.healthy && !other.leader && call({"move-leader", other.id}, leader->client_url))
      return;
}

// Each host has the role root, which compaction, alarms and changes of members need. This etcd
// holds nothing but the filesystem, and its own user lets the cluster shut a removed host out.
Result<void> EtcdAdmin::add_user(const std::string& name) const {
  const auto added = call({"user", "add", name, "--no-password"});
  if (!added && !mentions(added.failure(), "already exists")) return added.failure();
  ETCFS_CHECK(call({"user", "grant-role", name, "root"}));
  return {};
}

// Several founders do this at once, so each creates all users before it enables anything.
Result<void> EtcdAdmin::enable_authentication() const {
  const auto added = call({"role", "add", "root"});
  if (!added && !mentions(added.failure(), "already exists")) return added.failure();
  ETCFS_CHECK(add_user("root"));
  for (const Host& host : installation_.description().hosts) ETCFS_CHECK(add_user(host.user()));
  ETCFS_CHECK(call({"auth", "enable"}));
  return {};
}

// A host is in the description before its user exists, so the users must be listed first.
Result<void> EtcdAdmin::follow_hosts() {
  ETCFS_TRY(std::vector<std::string> users,
            from_reply(call({"user", "list"}), [](const JsonValue& reply) {
              return reply.at("users").get<std::vector<std::string>>();
            }));
  ETCFS_CHECK(refresh());
  for (const Host& host : installation_.description().hosts)
    if (std::erase(users, host.user()) == 0 || host.stage == Stage::kJoining)
      ETCFS_CHECK(add_user(host.user()));
  // This host cannot go on without its own user.
  std::ranges::stable_partition(users, [this](const std::string& user) {
    return !user.ends_with(installation_.state().host);
  });
  for (const std::string& user : users)
    if (user.starts_with(kUserPrefix)) ETCFS_CHECK(call({"user", "delete", user}));
  return {};
}

}  // namespace etcfs::ctl::setup
