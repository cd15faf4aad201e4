#include "ctl/setup/messages.h"

#include <algorithm>
#include <nlohmann/json.hpp>

namespace etcfs::ctl::setup {

NLOHMANN_JSON_SERIALIZE_ENUM(Stage, {{Stage::kJoining, "joining"},
                                     {Stage::kActive, "active"},
                                     {Stage::kLeaving, "leaving"}})
NLOHMANN_JSON_SERIALIZE_ENUM(Step, {{Step::kUnknown, nullptr},
                                    {Step::kIdentify, "identify"},
                                    {Step::kLock, "lock"},
                                    {Step::kCheck, "check"},
                                    {Step::kSurvey, "survey"},
                                    {Step::kStore, "store"},
                                    {Step::kInstall, "install"},
                                    {Step::kStartMember, "start-member"},
                                    {Step::kResumeMember, "resume-member"},
                                    {Step::kJoinEtcd, "join-etcd"},
                                    {Step::kFormat, "format"},
                                    {Step::kMount, "mount"},
                                    {Step::kActivate, "activate"},
                                    {Step::kSync, "sync"},
                                    {Step::kCheckUnused, "check-unused"},
                                    {Step::kUnmount, "unmount"},
                                    {Step::kExpel, "expel"},
                                    {Step::kUninstall, "uninstall"},
                                    {Step::kLeave, "leave"},
                                    {Step::kRestartMember, "restart-member"},
                                    {Step::kDefragment, "defragment"},
                                    {Step::kDisarm, "disarm"},
                                    {Step::kStopMember, "stop-member"},
                                    {Step::kCopyMember, "copy-member"},
                                    {Step::kRestore, "restore"},
                                    {Step::kMaintain, "maintain"},
                                    {Step::kLinger, "linger"}})
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Host, name, id, ssh, address, disk, member, founder,
                                                stage, certificates_expire)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Description, id, revision, token, recoveries, seed,
                                                unchecked, port, quota_bytes, members_wanted,
                                                founders, fs, device, mountpoint, mount_options,
                                                fence_agent, qualified, uuid, formatted, hosts,
                                                removed, revoked)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Credentials, ca, member, client)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Installed, host, description, started, backs_up,
                                                guarded)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Facts, installed, ca, boot_id, addresses,
                                                ssh_address, memory_bytes, free_bytes, etcd_version,
                                                time)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Member, id, name, peer_url, client_url, learner,
                                                leader, healthy, version, file_bytes, used_bytes,
                                                alarms)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Node, name, state, runs, dead_bytes)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Survey, no_quorum, members, nodes, uuid)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Request, step, description, host, credentials,
                                                running, quota_bytes, allow_data, allow_pause,
                                                wait_s, written)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Reply, error, notes, description, facts, survey,
                                                revision)

namespace {

constexpr int kFormat = 1;
constexpr const char* kFormatKey = "etcfs-cluster";  // it sorts before "message"

}  // namespace

const Member* member_at(const std::vector<Member>& members, const std::string& peer_url) {
  const auto found = std::ranges::find(members, peer_url, &Member::peer_url);
  return found == members.end() ? nullptr : &*found;
}

const Node* Survey::node(const std::string& name) const {
  const auto found = std::ranges::find(nodes, name, &Node::name);
  return found == nodes.end() ? nullptr : &*found;
}

template <class Message>
std::string encode(const Message& message) {
  const nlohmann::json whole{{kFormatKey, kFormat}, {"message", message}};
  std::string line;
  for (const char c : whole.dump(-1, ' ', true, nlohmann::json::error_handler_t::replace))
    line += c == '\'' ? "\\u0027" : std::string(1, c);
  return line;
}

template <class Message>
Result<Message> decode(std::string_view line) {
  try {
    const auto whole = nlohmann::json::parse(line);
    if (whole.at(kFormatKey) != kFormat)
      return invalid("it comes from a later release of EtcFS; install that release here");
    return whole.at("message").template get<Message>();
  } catch (const nlohmann::json::exception&) {
    return invalid("it is damaged, or was not written by 'etcfsctl cluster'");
  }
}

bool is_message(std::string_view line) { return line.starts_with(std::string("{\"") + kFormatKey); }

template std::string encode(const Description&);
template std::string encode(const Installed&);
template std::string encode(const Request&);
template std::string encode(const Reply&);
template Result<Description> decode(std::string_view);
template Result<Installed> decode(std::string_view);
template Result<Request> decode(std::string_view);
template Result<Reply> decode(std::string_view);

}  // namespace etcfs::ctl::setup
