#include "peer/node_channel.h"

#include "base/counted_scope.h"
#include "base/log.h"
#include "base/metrics.h"
#include "peer/timing.h"
#include "rt/wait_account.h"

namespace etcfs::peer {
namespace {

constexpr Nanos kMaintenancePause = 500ms;

metrics::Counter counter_of(Delivery delivery) {
  if (delivery == Delivery::kReplied) return metrics::Counter::kPeerReplied;
  return delivery == Delivery::kNotSent ? metrics::Counter::kPeerNotSent
                                        : metrics::Counter::kPeerUnknown;
}

void refuse_request(const Incoming& request) {
  request.connection->send(
      {.type = FrameType::kRefusal, .service = request.frame.service, .id = request.frame.id});
}

}  // namespace

// A request stays valid after its call unless the outcome is known. That includes a killed caller.
class NodeChannel::PendingCall {
 public:
  explicit PendingCall(NodeChannel& channel) : channel_(channel), counted_(channel.calls_) {}
  ~PendingCall() {
    if (!resolved_) channel_.unresolved_until_ = rt::now() + channel_.lifetime_;
  }
  PendingCall(const PendingCall&) = delete;
  void end(Delivery delivery) { resolved_ = delivery != Delivery::kUnknown; }

 private:
  NodeChannel& channel_;
  const CountedScope counted_;
  bool resolved_ = false;
};

NodeChannel::NodeChannel(Deps deps, std::unique_ptr<Transport> transport)
    : d_(std::move(deps)),
      lifetime_(request_lifetime(d_.ttl)),
      transport_(std::move(transport)),
      directory_({d_.kv, d_.keys, d_.is_current,
                  [this] {
                    if (pool_) pool_->review();
                    wake_.notify_all();
                  }}),
      fibers_(rt::Runtime::current(), "peer channel") {}

NodeChannel::~NodeChannel() { stop(); }

void NodeChannel::start() {
  if (d_.resumed && d_.has_feature()) unresolved_until_ = rt::now() + lifetime_;
  if (!transport_) return;
  listen();
  fibers_.spawn([this] { maintain(); });
}

void NodeChannel::listen() {
  if (closed_ || !d_.has_feature()) return;
  const Result<Contact> contact = transport_->listen();
  if (!contact) {
    if (std::exchange(listen_failure_, contact.message()) != contact.message())
      ETCFS_LOG_WARN("cannot open the peer channel, so shared work is slower",
                     log::field("why", listen_failure_));
    return;
  }
  contact_ = *contact;
  ETCFS_LOG_INFO("listening for peers", log::field("address", contact->address));
  d_.publish(*contact);
  pool_.emplace(
      ConnectionPool::Deps{.transport = *transport_,
                           .directory = directory_,
                           .fibers = fibers_,
                           .self = d_.self,
                           .lifetime = lifetime_,
                           .on_request = [this](Incoming request) { dispatch(std::move(request)); },
                           .on_lost = [this](const PeerId& peer) { report_lost(peer); }});
  pool_->start();
}

// The record can be missing because its put was lost, and wrong because a put of the previous
// process arrived late.
void NodeChannel::maintain() {
  while (!contact_) {
    rt::sleep_for(kMaintenancePause);
    listen();
  }
  const auto settled = [this] { return !directory_.stale() && published(); };
  while (!closed_) {
    (void)directory_.refresh();
    if (wake_.wait_until(rt::now() + kMaintenancePause, settled))
      wake_.wait([&] { return !settled(); });
    else if (!closed_ && !directory_.stale())
      d_.publish(*contact_);
  }
}

bool NodeChannel::published() const {
  const Contact* stored = directory_.find_contact(d_.self);
  return stored && *stored == *contact_;
}

void NodeChannel::epoch_raised() {
  if (pool_) pool_->review();
}

void NodeChannel::close() {
  closed_ = true;
  if (pool_) pool_->close();
}

void NodeChannel::stop() {
  close();
  fibers_.kill();
  directory_.stop();
  transport_.reset();
  handler_returned_.notify_all();
}

Time NodeChannel::requests_expire() const {
  return calls_ > 0 ? rt::now() + lifetime_ : unresolved_until_;
}

void NodeChannel::publish_metrics() const {
  metrics::set(metrics::Gauge::kPeerChannelListening, enabled() ? 1 : 0);
  metrics::set(metrics::Gauge::kPeersConnected, pool_ ? pool_->connected() : 0);
  metrics::set(metrics::Gauge::kPeersUnreachable, pool_ ? pool_->unreachable() : 0);
}

bool NodeChannel::reachable(const PeerId& peer) {
  const std::shared_ptr<Connection> connection = enabled() ? pool_->find(peer) : nullptr;
  return connection && connection->use();
}

Reply NodeChannel::call(const PeerId& peer, Service service, std::string payload, Time deadline) {
  rt::assert_in_fiber();
  const rt::WaitScope wait_scope(rt::WaitCause::kPeer);
  PendingCall pending(*this);
  const Time begin = rt::now();
  Reply reply;
  if (enabled() && payload.size() <= kMaxPayloadBytes)
    if (const auto connection = pool_->obtain(peer, deadline))
      reply = connection->call(service, std::move(payload), deadline, d_.lease_deadline);
  metrics::add(counter_of(reply.delivery));
  if (reply.delivery == Delivery::kReplied)
    metrics::observe(metrics::Histogram::kPeerRequest, rt::now() - begin);
  pending.end(reply.delivery);
  return reply;
}

void NodeChannel::serve(Service service, Handler handler) {
  Server& server = servers_[service];
  server.handler = handler ? std::make_shared<const Handler>(std::move(handler)) : nullptr;
  while (!server.handler && server.running > 0) handler_returned_.wait();
}

void NodeChannel::on_lost(Service service, std::function<void(const PeerId&)> lost) {
  servers_[service].lost = std::move(lost);
}

void NodeChannel::dispatch(Incoming request) {
  Load& load = *request.load;
  const std::size_t bytes = request.frame.payload.size();
  if (load.requests >= kRequestsPerPeer || load.bytes + bytes > kRequestBytesPerPeer ||
      fibers_.size() >= kMaxFibers)
    return refuse_request(request);
  load.requests++;
  load.bytes += bytes;
  fibers_.spawn([this, bytes, request = std::move(request)]() mutable {
    answer(request);
    request.load->requests--;
    request.load->bytes -= bytes;
    handler_returned_.notify_all();
  });
}

// No handler starts after its connection's loss was reported.
void NodeChannel::answer(Incoming& request) {
  Frame& frame = request.frame;
  const Time limit = valid_until(frame.echo, frame.lease);
  const auto server = servers_.find(frame.service);
  if (server == servers_.end() || !server->second.handler || request.connection->closed() ||
      rt::now() >= limit)
    return refuse_request(request);
  const std::shared_ptr<const Handler> handler = server->second.handler;
  const CountedScope counted(server->second.running);
  metrics::add(metrics::Counter::kPeerServed);
  std::string payload = (*handler)({request.sender, limit, std::move(frame.payload)});
  if (payload.size() > kMaxPayloadBytes) {
    ETCFS_LOG_ERROR("a reply to a peer is too long", log::field("bytes", payload.size()));
    return request.connection->close();
  }
  request.connection->send({.type = FrameType::kReply,
                            .service = frame.service,
                            .id = frame.id,
                            .payload = std::move(payload)});
}

void NodeChannel::report_lost(const PeerId& peer) {
  const rt::NoBlockScope no_block;
  for (const auto& [service, server] : servers_)
    if (server.handler && server.lost) server.lost(peer);
}

}  // namespace etcfs::peer
