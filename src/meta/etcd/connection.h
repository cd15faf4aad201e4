// Channels to the endpoints, the completion queue with its thread, the login, and the two ways of
// calling: once (attempt) and until it is answered (retry). Only for this folder.
//
// Everything but CompletionTag::complete() runs on the runtime thread, so nothing here is locked.
#pragma once

#include <google/protobuf/arena.h>
#include <grpcpp/grpcpp.h>

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "base/result.h"
#include "etcd_rpc.grpc.pb.h"
#include "meta/etcd/channel_keeper.h"
#include "meta/etcd/credentials.h"
#include "meta/etcd/endpoint.h"
#include "meta/etcd/etcd_kv.h"
#include "meta/etcd/messages.h"
#include "rt/rt.h"

namespace etcfs::meta::etcd {

// What stands in the completion queue.
class CompletionTag {
 public:
  virtual ~CompletionTag() = default;
  virtual void complete(bool ok) = 0;  // completion thread; called exactly once per operation
};

// A tag that runs fn(ok) on the runtime thread, once, and then is gone.
CompletionTag* posted_tag(rt::Runtime& runtime, std::function<void(bool)> fn);

gpr_timespec to_deadline(rt::Runtime& runtime, Time deadline);

// One request and its reply. Lives until the posted completion has run, whatever became of the
// fiber; so the completion thread may write to nothing else.
template <class Request, class Reply, class Out>
struct UnaryCall final : CompletionTag {
  explicit UnaryCall(rt::Runtime& r)
      : runtime(r),
        request(google::protobuf::Arena::CreateMessage<Request>(&arena)),
        reply(google::protobuf::Arena::CreateMessage<Reply>(&arena)) {}

  void complete(bool) override {
    if (status.ok()) out = unpack(*reply);
    runtime.post([call = std::move(self)] {
      call->done = true;
      call->finished.notify_all();
      if (call->on_done) call->on_done();
    });
  }

  rt::Runtime& runtime;
  google::protobuf::Arena arena;
  grpc::ClientContext context;
  Request* request;
  Reply* reply;
  grpc::Status status;
  std::unique_ptr<grpc::ClientAsyncResponseReader<Reply>> reader;
  Out (*unpack)(Reply&) = nullptr;  // completion thread
  Out out{};
  std::function<void()> on_done;  // runtime thread
  bool done = false;
  rt::Condition finished;
  std::shared_ptr<UnaryCall> self;  // while it stands in the queue
};

class Connection {
 public:
  Connection(rt::Runtime& runtime, EtcdOptions options, Credentials credentials,
             std::vector<EndpointPtr> endpoints);
  ~Connection();  // cancels what is under way and waits for the completion thread

  rt::Runtime& runtime() { return runtime_; }
  grpc::CompletionQueue* queue() { return &queue_; }
  const EtcdOptions& options() const { return options_; }

  const TlsFiles& tls_files() const { return credentials_.tls_files(); }
  std::size_t current() const { return current_; }
  Endpoint& endpoint(std::size_t index) { return *endpoints_[index]; }
  // Blocks until current() is connected to a member of the pinned cluster. Every call must follow
  // this without blocking in between. The first use compares all endpoints and pins the cluster id.
  grpc::Status select_endpoint(Time until);
  // Fails if the reply comes from another cluster. Otherwise records its revision.
  grpc::Status check_reply(Endpoint& endpoint, const pb::ResponseHeader& header);
  Revision newest_revision() const { return newest_revision_; }
  void rewind_revision(Revision revision) { newest_revision_ = revision; }

  // Uses these endpoints from now on. The current one stays, because it is known to work.
  void use_members(const std::vector<input::Endpoint>& members);

  // Leaves that endpoint for the next one, unless somebody did already.
  void leave_endpoint(std::size_t index);
  // The same where nothing has been answered there since `begun`: a member that hangs (its disk,
  // its machine) keeps its connections. What waits for it is cancelled, its outcome unknown. So
  // beats and commits find another member long before the TTL is over.
  void leave_silent(std::size_t index, Time begun);
  void on_endpoint_changed(std::function<void()> fn) { endpoint_changed_ = std::move(fn); }

  // The header fields of every call: the token. Then, for the time it is under way, so that the
  // destructor can cancel it.
  void prepare(grpc::ClientContext& context);
  void track(grpc::ClientContext* context, std::size_t endpoint) { contexts_[context] = endpoint; }
  void untrack(grpc::ClientContext* context) { contexts_.erase(context); }
  std::shared_ptr<bool> closed() const { return closed_; }

  // Blocks until there is a token, where one is needed.
  Result<void> log_in(Time deadline);
  const std::string& token() const { return token_; }
  void drop_token(const std::string& used) {
    if (token_ != used) return;
    token_.clear();
    auth_disabled_ = false;
  }
  bool needs_login() const { return !options_.user.empty() && token_.empty() && !auth_disabled_; }
  // As judge(), for a call sent with `token`. If a call without a token is denied, authentication
  // has been enabled since the last login.
  Verdict judge_call(const grpc::Status& status, const std::string& token) const;

  // After kStaleToken: whether to send the call again. Without a user, the cause is a concurrent
  // change of etcd's users or roles.
  bool may_repeat(unsigned repeats) const { return repeats < (options_.user.empty() ? 16 : 2); }

  // One try on the present endpoint; blocks until answered or `until`. unpack() runs on the
  // completion thread. `out` is set with an OK status only.
  template <class Request, class Reply, class Out, class Start, class Fill>
  grpc::Status attempt(Start start, Fill fill, Out (*unpack)(Reply&), Time until, Out& out);

  // Repeats `once(until)` with jitter, on all endpoints in turn, until it has succeeded, was
  // refused or the deadline has come. Blocks.
  Result<void> retry(Time deadline, const std::function<grpc::Status(Time until)>& once);

  struct Inside {  // counts a fiber inside a call; also right when it is killed
    std::size_t& n;
    explicit Inside(std::size_t& count) : n(count) { n++; }
    ~Inside() { n--; }
    Inside(const Inside&) = delete;
  };
  Inside enter() { return Inside(callers_); }

 private:
  void run();  // completion thread
  void await_login(Time deadline);  // of another fiber
  Result<void> authenticate(Time deadline);
  grpc::Status request_token(Time deadline);
  void explain(const std::string& cause) const;
  // Called after a failed try. Returns whether waiting cannot help; see EtcdOptions::explain.
  bool diagnose(const grpc::Status& status, Time deadline);
  void await_reply(rt::Condition& finished, const bool& done, std::size_t index, Time begun);
  void note_answer(Nanos took, bool by_quorum);
  void note_failure(const grpc::Status& status, Nanos took);  // of the current endpoint
  void cancel_calls(std::size_t index);
  std::size_t endpoints_in_use() const;

  // connection_probe.cc; only survey() blocks.
  void probe(const EndpointPtr& endpoint, std::function<void()> then = {});
  bool usable(const Endpoint& endpoint) const;
  grpc::Status survey(Time until);
  // Probes another channel if ChannelKeeper offers one. Switches to it if another member replies
  // there, or if the present channel is unusable.
  void reconnect(std::size_t index);
  // A single endpoint may be a load balancer, so a new connection may reach another member.
  void try_other_member();

  // set once
  rt::Runtime& runtime_;
  const EtcdOptions options_;
  std::function<void()> endpoint_changed_;
  grpc::CompletionQueue queue_;
  std::thread thread_;

  static constexpr Nanos kFirstSilence = 600ms, kLastSilence = 10s;
  // A deadline so short that any server may miss it says nothing about this one.
  static constexpr Nanos kShortestFairWait = 500ms;
  static constexpr Nanos kLoginPause = 500ms;
  static constexpr unsigned kMaxLoginRepeats = 3;
  // Probes are tracked under this index. They outlast a switch of the endpoint, because on a slow
  // host the next switch would always come before the reply.
  static constexpr std::size_t kProbes = SIZE_MAX;
  std::vector<EndpointPtr> endpoints_;  // a new channel replaces an element
  bool surveyed_;
  std::uint64_t cluster_id_ = 0;
  Revision newest_revision_;
  std::set<std::string> reported_;  // cluster id mismatches that are in the log
  rt::Condition probed_;
  Time next_tls_reload_{}, next_login_{}, login_sent_{};
  std::size_t current_ = 0;
  Time last_answer_{};             // of the present endpoint, to a call that needs a quorum
  Nanos silence_ = kFirstSilence;  // more while none answers, or where answers take long
  Credentials credentials_;
  ChannelKeeper channels_{credentials_, endpoints_};
  std::size_t failures_ = 0;  // before the first reply
  Time next_diagnosis_{};     // Time::max() after the first reply
  Time next_warning_{};       // of an outage
  std::string token_;
  bool auth_disabled_ = false;
  unsigned logins_ = 0, login_repeats_ = 0;  // in flight
  Nanos login_took_{};                       // the last successful one
  rt::Condition login_ended_;
  std::size_t callers_ = 0;                               // fibers inside a call
  std::map<grpc::ClientContext*, std::size_t> contexts_;  // and their endpoints
  std::shared_ptr<bool> closed_ = std::make_shared<bool>(false);
};

template <class Request, class Reply, class Out, class Start, class Fill>
grpc::Status Connection::attempt(Start start, Fill fill, Out (*unpack)(Reply&), Time until,
                                 Out& out) {
  ETCFS_ASSERT(!*closed_);
  Inside inside(callers_);
  auto call = std::make_shared<UnaryCall<Request, Reply, Out>>(runtime_);
  fill(call->request);
  prepare(call->context);
  const bool by_quorum = needs_quorum(*call->request);
  if (by_quorum) call->context.AddMetadata("hasleader", "true");
  if (grpc::Status ready = select_endpoint(until); !ready.ok()) return ready;
  const std::size_t index = current_;
  const EndpointPtr used = endpoints_[index];
  const Time begun = runtime_.now();
  call->context.set_deadline(to_deadline(runtime_, until));
  call->unpack = unpack;
  track(&call->context, index);
  call->on_done = [this, closed = closed_, context = &call->context] {
    if (!*closed) untrack(context);
  };
  call->self = call;
  call->reader = start(*used, &call->context, *call->request, &queue_);
  call->reader->Finish(call->reply, &call->status, call.get());
  await_reply(call->finished, call->done, index, begun);
  if (call->status.ok()) call->status = check_reply(*used, call->reply->header());
  if (call->status.ok()) out = std::move(call->out);
  if (used != endpoints_[current_]) return call->status;
  if (call->status.ok()) {
    note_answer(runtime_.now() - begun, by_quorum);
  } else {
    note_failure(call->status, runtime_.now() - begun);
  }
  return call->status;
}

}  // namespace etcfs::meta::etcd
