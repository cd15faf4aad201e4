#include "meta/etcd/member_follower.h"

#include <algorithm>

#include "base/log.h"
#include "input/members_file.h"

namespace etcfs::meta::etcd {
namespace {

constexpr Nanos kMemberPollInterval = 2s;

// A learner refuses most calls.
std::vector<std::string> urls_of_voters(pb::MemberListResponse& reply) {
  std::vector<std::string> urls;
  for (const pb::Member& member : reply.members())
    if (!member.islearner())
      urls.insert(urls.end(), member.clienturls().begin(), member.clienturls().end());
  std::ranges::sort(urls);
  return urls;
}

}  // namespace

MemberFollower::MemberFollower(Connection& connection)
    : connection_(connection), task_(kMemberPollInterval, [this] { poll(); }) {}

void MemberFollower::poll() {
  if (connection_.newest_revision().v == 0 || connection_.needs_login()) return;
  std::vector<std::string> urls;
  const grpc::Status status = connection_.attempt<pb::MemberListRequest, pb::MemberListResponse>(
      [](Endpoint& e, auto* context, const auto& request, auto* queue) {
        return e.cluster->AsyncMemberList(context, request, queue);
      },
      [](pb::MemberListRequest* request) { request->set_linearizable(true); }, &urls_of_voters,
      rt::now() + connection_.options().attempt, urls);
  if (!status.ok()) return;
  const bool tls = connection_.endpoint(connection_.current()).server.tls;
  std::vector<input::Endpoint> members;
  std::vector<std::string> endpoints;
  for (const std::string& url : urls)
    if (const auto member = input::parse_endpoint(url); member && member->tls == tls) {
      members.push_back(*member);
      endpoints.push_back(url);
    }
  if (members.empty()) return;
  connection_.use_members(members);
  store(std::move(endpoints));
}

// The host's disk may hang, which must not stop the polling.
void MemberFollower::store(std::vector<std::string> endpoints) {
  if (storing_.valid()) {
    if (!rt::is_ready(storing_)) return;
    const Result<void> result = std::exchange(storing_, {}).get();
    if (!result) stored_.clear();
    if (!std::exchange(warned_, !result) && !result)
      ETCFS_LOG_WARN("cannot store the list of etcd's members",
                     log::field("why", result.message()));
  }
  if (endpoints == stored_) return;
  stored_ = std::move(endpoints);
  storing_ = rt::Worker().submit([path = connection_.options().members_file, endpoints = stored_] {
    return input::write_members_file(path, endpoints);
  });
}

}  // namespace etcfs::meta::etcd
