#include "meta/etcd/connection.h"

#include <signal.h>

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "base/text.h"
#include "rt/wait_account.h"

namespace etcfs::meta::etcd {
namespace {

class PostedTag final : public CompletionTag {
 public:
  PostedTag(rt::Runtime& runtime, std::function<void(bool)> fn)
      : runtime_(runtime), fn_(std::move(fn)) {}
  void complete(bool ok) override {
    runtime_.post([fn = std::move(fn_), ok] { fn(ok); });
    delete this;
  }

 private:
  rt::Runtime& runtime_;
  std::function<void(bool)> fn_;
};

// Counts a login in flight, and wakes the waiters afterwards, also if its fiber is killed.
class LoginTurn {
 public:
  LoginTurn(unsigned& running, rt::Condition& ended) : running_(running), ended_(ended) {
    running_++;
  }
  ~LoginTurn() {
    running_--;
    ended_.notify_all();
  }
  LoginTurn(const LoginTurn&) = delete;
  LoginTurn& operator=(const LoginTurn&) = delete;

 private:
  unsigned& running_;
  rt::Condition& ended_;
};

}  // namespace

CompletionTag* posted_tag(rt::Runtime& runtime, std::function<void(bool)> fn) {
  return new PostedTag(runtime, std::move(fn));
}

gpr_timespec to_deadline(rt::Runtime& runtime, Time deadline) {
  if (deadline == Time::max()) return gpr_inf_future(GPR_CLOCK_MONOTONIC);
  Nanos left = std::max<Nanos>(deadline - runtime.now(), Nanos(0));
  return gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC),
                      gpr_time_from_nanos(left.count(), GPR_TIMESPAN));
}

Connection::Connection(rt::Runtime& runtime, EtcdOptions options, Credentials credentials,
                       std::vector<EndpointPtr> endpoints)
    : runtime_(runtime),
      options_(std::move(options)),
      endpoints_(std::move(endpoints)),
      surveyed_(endpoints_.size() == 1 || options_.cluster_id != 0),
      cluster_id_(options_.cluster_id),
      credentials_(std::move(credentials)) {
  current_ = runtime_.random_below(endpoints_.size());  // so that nodes spread over the members
  thread_ = std::thread([this] { run(); });
}

Connection::~Connection() {
  ETCFS_ASSERT(callers_ == 0);
  *closed_ = true;
  for (const auto& [context, endpoint] : contexts_) context->TryCancel();
  queue_.Shutdown();
  thread_.join();
}

void Connection::run() {
  sigset_t all;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, nullptr);  // signals are the main thread's
  void* tag = nullptr;
  bool ok = false;
  while (queue_.Next(&tag, &ok)) static_cast<CompletionTag*>(tag)->complete(ok);
}

std::size_t Connection::endpoints_in_use() const {
  return static_cast<std::size_t>(
      std::ranges::count_if(endpoints_, [](const EndpointPtr& e) { return !e->retired; }));
}

// Calls in progress know their endpoint by its index, so no element moves.
void Connection::use_members(const std::vector<input::Endpoint>& members) {
  const auto has_address = [](const Endpoint& endpoint, const input::Endpoint& member) {
    return !endpoint.retired && endpoint.server.authority() == member.authority();
  };
  for (std::size_t i = 0; i < endpoints_.size(); ++i) {
    const EndpointPtr old = endpoints_[i];
    if (i == current_ || old->retired ||
        std::ranges::any_of(members, [&](const auto& member) { return has_address(*old, member); }))
      continue;
    ETCFS_LOG_INFO("an etcd member has left", log::field("endpoint", old->address));
    cancel_calls(i);
    channels_.retire(old->address);
    endpoints_[i] = make_endpoint(old->address, old->server, credentials_);
    endpoints_[i]->retired = true;
  }
  for (const input::Endpoint& member : members) {
    if (std::ranges::any_of(endpoints_, [&](const auto& e) { return has_address(*e, member); }))
      continue;
    ETCFS_LOG_INFO("an etcd member has joined", log::field("endpoint", member.authority()));
    auto place = std::ranges::find_if(endpoints_, [](const auto& e) { return e->retired; });
    if (place == endpoints_.end()) place = endpoints_.emplace(place);
    *place = make_endpoint(member.authority(), member, credentials_);
    channels_.add(*place);
  }
}

void Connection::leave_endpoint(std::size_t index) {
  if (index != current_ || endpoints_in_use() == 1) return;
  do {
    current_ = (current_ + 1) % endpoints_.size();
  } while (endpoints_[current_]->retired);
  const bool had_answered = std::exchange(last_answer_, {}) != Time{};
  probed_.notify_all();
  if (had_answered)
    ETCFS_LOG_INFO("switched to the next etcd endpoint",
                   log::field("left", endpoints_[index]->address),
                   log::field("now", endpoints_[current_]->address));
  if (endpoint_changed_) endpoint_changed_();
}

void Connection::leave_silent(std::size_t index, Time begun) {
  if (index != current_ || last_answer_ > begun) return;
  silence_ = std::min<Nanos>(silence_ * 3 / 2, kLastSilence);
  if (endpoints_in_use() == 1) return try_other_member();
  leave_endpoint(index);
  cancel_calls(index);
  endpoints_[index]->cluster_id.reset();
  reconnect(index);
}

void Connection::cancel_calls(std::size_t index) {
  for (const auto& [context, endpoint] : contexts_)
    if (endpoint == index) context->TryCancel();
}

void Connection::await_reply(rt::Condition& finished, const bool& done, std::size_t index,
                             Time begun) {
  const rt::WaitScope wait_scope(rt::WaitCause::kEtcd);
  const auto is_done = [&] { return done; };
  if (finished.wait_until(begun + silence_, is_done)) return;
  leave_silent(index, begun);
  while (!finished.wait_until(runtime_.now() + ChannelKeeper::kInterval, is_done))
    if (last_answer_ <= begun) try_other_member();
}

void Connection::note_failure(const grpc::Status& status, Nanos took) {
  if (judge(status).kind != Verdict::Kind::kUnknown) return;
  if (status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED && took < kShortestFairWait)
    return;
  if (status.error_message() == "etcdserver: corrupt cluster")
    explain("the alarm CORRUPT is raised: replace the damaged member and disarm the alarm");
  if (status.error_message() == "etcdserver: no leader") {
    explain("a member replies but has no quorum: start or reconnect a majority of the members");
    try_other_member();
  } else if (status.error_code() == grpc::StatusCode::UNAVAILABLE) {
    endpoints_[current_]->cluster_id.reset();  // gRPC may be reconnecting by itself
  }
  leave_endpoint(current_);
}

void Connection::note_answer(Nanos took, bool by_quorum) {
  if (by_quorum) last_answer_ = runtime_.now();
  channels_.close_unused();
  next_diagnosis_ = Time::max();
  explain({});
  silence_ =
      std::clamp<Nanos>(std::max<Nanos>(4 * took, silence_ * 9 / 10), kFirstSilence, kLastSilence);
}

void Connection::prepare(grpc::ClientContext& context) {
  if (!token_.empty()) context.AddMetadata("token", token_);
}

Result<void> Connection::log_in(Time deadline) {
  if (!needs_login()) return {};
  if (runtime_.now() < next_login_) rt::sleep_until(std::min(deadline, next_login_));
  await_login(deadline);
  if (!needs_login()) return {};
  if (logins_ > 0) return Reason::kTimeout;
  if (runtime_.now() < next_login_) return Reason::kAccess;
  const LoginTurn turn(logins_, login_ended_);
  const Result<void> result = authenticate(deadline);
  if (!needs_login()) return {};
  next_login_ =
      !result && result.error() == Reason::kAccess ? runtime_.now() + kLoginPause : Time{};
  return result;
}

// A lost login would hold up the heartbeats until its deadline, so waiters repeat the request.
// The first caller alone handles a refusal.
void Connection::await_login(Time deadline) {
  while (logins_ > 0 && needs_login() && runtime_.now() < deadline) {
    const Nanos patience = std::max(kFirstSilence, 2 * login_took_);  // a login is expensive
    const Time overdue = login_repeats_ < kMaxLoginRepeats ? login_sent_ + patience : Time::max();
    if (runtime_.now() < overdue) {
      login_ended_.wait_until(std::min(deadline, overdue));
    } else {
      const LoginTurn turn(login_repeats_, login_ended_);
      (void)request_token(deadline);
    }
  }
}

Verdict Connection::judge_call(const grpc::Status& status, const std::string& token) const {
  Verdict verdict = judge(status);
  if (verdict.reason == Reason::kAccess && token.empty() && !options_.user.empty())
    verdict.kind = Verdict::Kind::kStaleToken;
  return verdict;
}

void Connection::explain(const std::string& cause) const {
  if (options_.explain) options_.explain(cause);
}

bool Connection::diagnose(const grpc::Status& status, Time deadline) {
  constexpr Nanos kLimit = 8s, kInterval = 3s;
  const Time now = runtime_.now();
  if (!options_.explain || now < next_diagnosis_ || ++failures_ < endpoints_.size() ||
      status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED ||
      status.error_code() == grpc::StatusCode::CANCELLED ||
      status.error_message().starts_with("etcdserver: "))
    return false;
  if (is_failed_lookup(status)) {
    explain(status.error_message());
    return false;
  }
  std::vector<input::Endpoint> servers;
  for (const EndpointPtr& endpoint : endpoints_) servers.push_back(endpoint->server);
  const Diagnosis found =
      diagnose_tls(servers, credentials_.tls_files(), std::min<Nanos>(kLimit, deadline - now));
  next_diagnosis_ = runtime_.now() + kInterval;
  if (!found.cause.empty()) explain(found.cause);
  return found.permanent;
}

grpc::Status Connection::request_token(Time deadline) {
  const Time sent = login_sent_ = runtime_.now();
  std::string token;
  grpc::Status status = attempt<pb::AuthenticateRequest, pb::AuthenticateResponse>(
      [](Endpoint& e, auto* context, const auto& request, auto* queue) {
        return e.auth->AsyncAuthenticate(context, request, queue);
      },
      [&](pb::AuthenticateRequest* request) {
        request->set_name(options_.user);
        request->set_password(credentials_.password());
      },
      +[](pb::AuthenticateResponse& reply) { return std::move(*reply.mutable_token()); }, deadline,
      token);
  if (!status.ok()) return status;
  token_ = std::move(token);
  login_took_ = runtime_.now() - sent;
  return status;
}

Result<void> Connection::authenticate(Time deadline) {
  grpc::Status status = request_token(deadline);
  const auto rejected = [&] {
    return status.error_message().starts_with("etcdserver: authentication failed");
  };
  while (rejected() && credentials_.try_next_password()) status = request_token(deadline);
  if (status.ok()) return {};
  if (status.error_message().starts_with(kMixedClusters)) return judge(status).reason;
  if (rejected())
    explain(credentials_.password().empty()
                ? "user " + in_quotes(options_.user) + " needs a password: give --password-file"
                : "wrong password for user " + in_quotes(options_.user) + ", or no such user");
  if (diagnose(status, deadline)) return Reason::kAccess;
  Verdict verdict = judge(status);
  auth_disabled_ = verdict.reason == Reason::kNotSupported;
  if (auth_disabled_) return {};
  ETCFS_LOG_WARN("etcd refused the login", log::field("user", options_.user),
                 log::field("why", status.error_message()));
  return verdict.kind == Verdict::Kind::kUnknown ? verdict.reason : Reason::kAccess;
}

Result<void> Connection::retry(Time deadline, const std::function<grpc::Status(Time until)>& once) {
  const rt::WaitScope wait_scope(rt::WaitCause::kEtcd);
  Reason last = Reason::kTimeout;
  std::string why = "no time left";
  Nanos patience = options_.attempt;
  unsigned logins = 0;
  for (unsigned tries = 0; runtime_.now() < deadline; tries++) {
    Time until = std::min<Time>(deadline, runtime_.now() + patience);
    if (auto ready = log_in(until); !ready) {
      last = ready.error();
      if (last == Reason::kAccess || last == Reason::kInvalid) return last;
    } else {
      std::string token = token_;
      grpc::Status status = once(until);
      if (status.ok()) return {};
      Verdict verdict = judge_call(status, token);
      last = verdict.reason;
      why = status.error_message();
      if (last == Reason::kAccess && options_.user.empty() &&
          status.error_code() != grpc::StatusCode::PERMISSION_DENIED)
        explain("the server requires a login with the right role: give --user and --password-file");
      if (verdict.kind == Verdict::Kind::kRefused) return last;
      if (diagnose(status, deadline)) return Reason::kAccess;
      if (verdict.kind == Verdict::Kind::kStaleToken) {
        drop_token(token);
        if (!may_repeat(logins++)) return Reason::kAccess;
        continue;
      }
    }
    // A slow server gets more time at the next try: a long listing must end one day.
    if (last == Reason::kTimeout) patience = std::min<Nanos>(patience * 2, 60s);
    Nanos pause = 10ms * (1 << std::min(tries, 6u));
    pause = pause / 2 + Nanos(runtime_.random_below(static_cast<std::uint64_t>(pause.count())));
    rt::sleep_until(std::min<Time>(deadline, runtime_.now() + pause));
  }
  if (runtime_.now() < next_warning_) return last;
  next_warning_ = runtime_.now() + 10s;
  ETCFS_LOG_WARN("etcd does not answer; check etcd and the network",
                 log::field("endpoint", endpoints_[current_]->address), log::field("why", why));
  return last;
}

}  // namespace etcfs::meta::etcd
