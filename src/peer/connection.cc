#include "peer/connection.h"

#include <algorithm>

#include "base/metrics.h"

namespace etcfs::peer {
namespace {

// A call is not sent behind the first amount. A peer that leaves the second unread is dropped.
constexpr std::size_t kQueuedForCalls = 8 * kMiB, kQueuedAtMost = 16 * kMiB;

}  // namespace

// Lives on the caller's stack, which a crash may unwind.
struct Connection::Call {
  explicit Call(Connection& on) : connection(on), id(++on.last_sent_id_) { on.calls_[id] = this; }
  ~Call() { connection.calls_.erase(id); }
  Call(const Call&) = delete;

  Connection& connection;
  const std::uint64_t id;
  std::optional<Reply> reply;
  rt::Condition ended;
};

std::optional<Frame> Connection::receive() {
  while (!closed_) {
    Result<std::optional<Frame>> frame = reader_.next();
    if (!frame) {
      close(frame.message());
    } else if (*frame) {
      if (!consume(**frame)) return std::move(*frame);
    } else if (const std::string_view bytes = link_->receive(); bytes.empty()) {
      close();
    } else {
      metrics::add(metrics::Counter::kPeerReceivedBytes, bytes.size());
      reader_.append(bytes);
      silent_ticks_ = 0;
      pinged_ = false;
    }
  }
  return std::nullopt;
}

bool Connection::consume(Frame& frame) {
  const Time now = rt::now();
  if (frame.stamp > stamp_) {
    stamp_ = frame.stamp;
    stamp_received_ = now;
    changed_.notify_all();
  }
  switch (frame.type) {
    case FrameType::kHello:
    case FrameType::kWelcome:
      return false;
    case FrameType::kPing:
      send({.type = FrameType::kPong});
      return true;
    case FrameType::kPong:
      return true;
    case FrameType::kRequest:
      if (frame.echo > now) close("a request echoes a stamp that was never sent");
      if (closed_ || frame.id <= last_received_id_) return true;
      last_received_id_ = frame.id;
      used_until_ = now + kInUse;
      return false;
    case FrameType::kReply:
    case FrameType::kRefusal:
      if (const auto call = calls_.find(frame.id); call != calls_.end() && !call->second->reply) {
        const bool replied = frame.type == FrameType::kReply;
        call->second->reply = {replied ? Delivery::kReplied : Delivery::kNotSent,
                               std::move(frame.payload)};
        call->second->ended.notify_all();
      }
      return true;
  }
  return true;
}

void Connection::send(Frame frame) {
  if (closed_) return;
  if (link_->queued_bytes() > kQueuedAtMost) return close("it does not read its replies");
  frame.stamp = rt::now();
  const std::string bytes = encode(frame);
  metrics::add(metrics::Counter::kPeerSentBytes, bytes.size());
  link_->send(bytes);
}

Reply Connection::call(Service service, std::string payload, Time deadline,
                       const std::function<Time()>& lease_deadline) {
  // An old stamp would shorten the request's life. The ping also finds a peer that hangs while
  // nothing has been sent to it.
  if (!use()) changed_.wait_until(deadline, [this] { return closed_ || fresh(); });
  const Time now = rt::now(), expires = std::min(lease_deadline(), now + lifetime_);
  if (closed_ || now >= deadline || now >= expires || link_->queued_bytes() > kQueuedForCalls)
    return {};
  Call call(*this);
  send({.type = FrameType::kRequest,
        .service = service,
        .id = call.id,
        .echo = stamp_,
        .lease = expires - stamp_received_,
        .payload = std::move(payload)});
  call.ended.wait_until(deadline, [&] { return call.reply || closed_; });
  used_until_ = rt::now() + kInUse;
  return call.reply ? std::move(*call.reply) : Reply{Delivery::kUnknown};
}

bool Connection::use() {
  used_until_ = rt::now() + kInUse;
  if (!fresh()) ping();
  return !closed_ && fresh();
}

void Connection::ping() {
  if (!std::exchange(pinged_, true)) send({.type = FrameType::kPing});
}

void Connection::tick() {
  if (calls_.empty() && !pinged_ && rt::now() >= used_until_) return;
  if (++silent_ticks_ > kTicksPerLifetime + 1) return close("it does not answer");
  if (silent_ticks_ > 1) ping();
}

void Connection::close(std::string fault) {
  if (std::exchange(closed_, true)) return;
  fault_ = std::move(fault);
  link_->close();
  changed_.notify_all();
  for (const auto& [id, call] : calls_) call->ended.notify_all();
}

}  // namespace etcfs::peer
