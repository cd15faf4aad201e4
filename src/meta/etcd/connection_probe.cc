// How a Connection finds out which cluster and member is behind a channel before it uses the
// channel.
#include <algorithm>

#include "base/log.h"
#include "meta/etcd/connection.h"
#include "meta/etcd/exchange.h"

namespace etcfs::meta::etcd {
namespace {

constexpr Nanos kSurveyGrace = 1s;  // how long the other endpoints get after the first has replied
constexpr Nanos kTlsReloadInterval = 500ms;

grpc::Status timed_out() { return {grpc::StatusCode::DEADLINE_EXCEEDED, "Deadline Exceeded"}; }

bool has_replied(const EndpointPtr& endpoint) { return endpoint->cluster_id.has_value(); }
bool is_probing(const EndpointPtr& endpoint) { return endpoint->probing; }

// The number of endpoints that have reported each cluster id.
std::map<std::uint64_t, std::size_t> count_ids(const std::vector<EndpointPtr>& endpoints) {
  std::map<std::uint64_t, std::size_t> counts;
  for (const EndpointPtr& endpoint : endpoints)
    if (const std::uint64_t id = endpoint->cluster_id.value_or(0)) ++counts[id];
  return counts;
}

std::uint64_t majority_id(const std::vector<EndpointPtr>& endpoints) {
  for (const auto& [id, count] : count_ids(endpoints))
    if (2 * count > endpoints.size()) return id;
  return 0;
}

std::string describe_ids(const std::vector<EndpointPtr>& endpoints) {
  std::string text;
  for (const EndpointPtr& endpoint : endpoints)
    if (const std::uint64_t id = endpoint->cluster_id.value_or(0))
      text +=
          fmt::format("{}{} has cluster id {:x}", text.empty() ? "" : ", ", endpoint->address, id);
  return text;
}

}  // namespace

// The probe creates a watch. Unlike Status, that gets a response header without a login or a role:
// etcd sends one even when it denies the watch.
void Connection::probe(const EndpointPtr& endpoint, std::function<void()> then) {
  if (std::exchange(endpoint->probing, true)) return;
  auto call = std::make_shared<Exchange<pb::WatchRequest, pb::WatchResponse>>(
      *this, runtime_.now() + options_.attempt + silence_);
  call->request().mutable_create_request()->set_key("/etcfs/");
  call->start(kProbes, endpoint->watch->PrepareAsyncWatch(&call->context(), &queue_),
              [this, endpoint, then = std::move(then)](const grpc::Status& status,
                                                       const pb::WatchResponse& reply) {
                endpoint->probing = false;
                endpoint->probe_status = status;
                endpoint->cluster_id.reset();
                if (status.ok()) {
                  endpoint->cluster_id = reply.header().cluster_id();
                  endpoint->member_id = reply.header().member_id();
                  if (surveyed_) endpoint->probe_status = check_reply(*endpoint, reply.header());
                }
                if (then) then();
                probed_.notify_all();
              });
}

grpc::Status Connection::check_reply(Endpoint& endpoint, const pb::ResponseHeader& header) {
  const std::uint64_t id = header.cluster_id();
  if (cluster_id_ == 0) cluster_id_ = id;
  if (id == 0 || id == cluster_id_) {
    if (id != 0 && newest_revision_.v == 0 && options_.on_cluster_id) options_.on_cluster_id(id);
    newest_revision_ = std::max(newest_revision_, Revision{header.revision()});
    return grpc::Status::OK;
  }
  endpoint.cluster_id = id;
  if (reported_.insert(fmt::format("{} {}", endpoint.address, id)).second)
    ETCFS_LOG_ERROR(
        "an etcd endpoint belongs to another cluster and is not used; see docs/runbooks/etcd.md",
        log::field("endpoint", endpoint.address), log::field("cluster_id", fmt::format("{:x}", id)),
        log::field("expected", fmt::format("{:x}", cluster_id_)));
  return {grpc::StatusCode::UNAVAILABLE, endpoint.address + " belongs to another etcd cluster"};
}

// A channel that has lost its connection stays idle until the next call. That call must be a probe,
// because another server may have the address by then.
bool Connection::usable(const Endpoint& endpoint) const {
  return surveyed_ && !endpoint.probing &&
         (endpoint.cluster_id == cluster_id_ || endpoint.cluster_id == 0U) && endpoint.connected();
}

// A new mount or a command has a user to explain a mismatch to, and fails. A process that takes
// over a mount without an id follows the majority of the listed endpoints, or waits.
grpc::Status Connection::survey(Time until) {
  const bool strict = static_cast<bool>(options_.explain);
  for (const EndpointPtr& endpoint : endpoints_) probe(endpoint);
  const auto any_reply = [&] { return std::ranges::any_of(endpoints_, has_replied); };
  const auto complete = [&] {
    return surveyed_ || std::ranges::none_of(endpoints_, is_probing) ||
           (!strict && majority_id(endpoints_) != 0);
  };
  if (!probed_.wait_until(until, [&] { return complete() || any_reply(); })) return timed_out();
  const Time now = runtime_.now();
  probed_.wait_until(now + std::min<Nanos>(kSurveyGrace, (until - now) / 2), complete);
  if (surveyed_) return grpc::Status::OK;
  if (!any_reply()) {
    const grpc::Status failure = endpoints_[current_]->probe_status;
    for (std::size_t i = 0; i < endpoints_.size(); i++) reconnect(i);
    return failure.ok() ? timed_out() : failure;
  }
  const auto ids = count_ids(endpoints_);
  if (ids.size() > 1 && (strict || majority_id(endpoints_) == 0)) {
    const std::string cause = fmt::format("{}: {}", kMixedClusters, describe_ids(endpoints_));
    explain(cause);
    if (strict) return {grpc::StatusCode::FAILED_PRECONDITION, cause};
    if (reported_.insert(cause).second)
      ETCFS_LOG_ERROR("cannot use etcd", log::field("why", cause));
    return {grpc::StatusCode::UNAVAILABLE, cause};
  }
  cluster_id_ = ids.size() == 1 ? ids.begin()->first : majority_id(endpoints_);
  surveyed_ = true;
  while (!has_replied(endpoints_[current_])) current_ = (current_ + 1) % endpoints_.size();
  probed_.notify_all();
  return grpc::Status::OK;
}

grpc::Status Connection::select_endpoint(Time until) {
  if (!surveyed_)
    if (grpc::Status status = survey(until); !status.ok()) return status;
  for (std::size_t failures = 0; !usable(*endpoints_[current_]);) {
    const std::size_t index = current_;
    const EndpointPtr endpoint = endpoints_[index];
    const Time begun = runtime_.now();
    const auto left = [&] { return endpoint != endpoints_[current_]; };
    probe(endpoint);
    if (!probed_.wait_until(std::min<Time>(until, begun + silence_),
                            [&] { return !endpoint->probing || left(); })) {
      if (runtime_.now() - begun >= kShortestFairWait) leave_silent(index, begun);
    } else if (!left() && !endpoint->probe_status.ok()) {
      reconnect(index);
      leave_endpoint(index);
      if (++failures >= endpoints_in_use()) return endpoint->probe_status;
    }
    if (runtime_.now() >= until) return timed_out();
  }
  return grpc::Status::OK;
}

// The old channel stays until the new one replies, because its addresses work without DNS.
// If both lead to the same member, that member is only slow, and its calls go on.
void Connection::reconnect(std::size_t index) {
  if (credentials_.finish_tls_reload()) ETCFS_LOG_INFO("the TLS files for etcd have changed");
  if (runtime_.now() >= next_tls_reload_) {
    next_tls_reload_ = runtime_.now() + kTlsReloadInterval;
    credentials_.start_tls_reload();
  }
  const EndpointPtr old = endpoints_[index], fresh = channels_.candidate_for(*old, runtime_.now());
  if (!fresh) return;
  probe(fresh, [this, index, old, fresh, begun = runtime_.now()] {
    if (old != endpoints_[index] || !fresh->probe_status.ok()) return;
    const bool same_member = fresh->member_id == old->member_id;
    if (usable(*old) && (same_member || last_answer_ > begun)) return;
    if (!same_member && old->member_id != 0)
      ETCFS_LOG_INFO("reconnected to another etcd member", log::field("endpoint", fresh->address));
    endpoints_[index] = fresh;
    cancel_calls(index);
    if (index == current_ && endpoint_changed_) endpoint_changed_();
  });
}

void Connection::try_other_member() {
  if (endpoints_in_use() == 1) reconnect(current_);
}

}  // namespace etcfs::meta::etcd
