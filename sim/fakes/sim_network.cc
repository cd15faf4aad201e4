#include "sim/fakes/sim_network.h"

#include <algorithm>
#include <array>
#include <deque>

namespace etcfs::sim {
namespace {

std::uint64_t network_random(std::uint64_t n) { return rt::Runtime::current().random_below(n); }

}  // namespace

Nanos SimNetwork::one_way_latency() const {
  return latency / 2 + Nanos(network_random(latency.count()));
}

SimNetworkFaults SimNetworkFaults::random() {
  if (network_random(3) == 0) return {};
  const auto rate = [](unsigned most) { return static_cast<unsigned>(network_random(most)); };
  return {.lose = rate(100), .reset = rate(200), .repeat = rate(500), .late = rate(100)};
}

// One direction of a link.
struct SimNetwork::Pipe {
  struct Segment {
    Time arrives;
    std::string bytes;
  };

  void abort() {
    ended = true;
    segments.clear();
    bytes = 0;
    changed.notify_all();
  }

  std::string from, to;
  std::deque<Segment> segments;
  std::size_t bytes = 0;
  bool silent = false;    // takes no more bytes, and no end either
  bool finished = false;  // the sender has closed it
  bool ended = false;     // for the receiver
  rt::Condition changed;
};

class SimNetwork::End final : public peer::Link {
 public:
  End(SimNetwork& network, std::shared_ptr<Pipe> in, std::shared_ptr<Pipe> out, std::string key)
      : network_(network), in_(std::move(in)), out_(std::move(out)), key_(std::move(key)) {}
  ~End() override { End::close(); }

  const std::string& peer_key() const override { return key_; }
  std::size_t queued_bytes() const override { return out_->bytes; }

  void send(std::string_view bytes) override {
    if (in_->ended || out_->ended || out_->silent) return;
    const SimFrameFault fault = network_.choose_fault(*out_, bytes);
    if (fault == SimFrameFault::kLose) out_->silent = true;
    if (fault == SimFrameFault::kReset)
      for (Pipe* pipe : {in_.get(), out_.get()}) pipe->abort();
    if (out_->silent || out_->ended) return;
    Time arrives = rt::now() + network_.one_way_latency();
    if (fault == SimFrameFault::kLate)
      arrives += Nanos(network_random(network_.faults_[out_->from].late_max.count()));
    for (int copies = fault == SimFrameFault::kRepeat ? 2 : 1; copies > 0; copies--) {
      out_->segments.push_back({arrives, std::string(bytes)});
      out_->bytes += bytes.size();
    }
    out_->changed.notify_all();
  }

  std::string_view receive() override {
    Pipe& in = *in_;
    while (!in.ended) {
      const bool passes = !network_.blocked(in.from, in.to);
      if (passes && in.segments.empty() && in.finished) break;
      if (!passes || in.segments.empty()) {
        in.changed.wait();
      } else if (rt::now() < in.segments.front().arrives) {
        in.changed.wait_until(in.segments.front().arrives);
      } else {
        received_ = std::move(in.segments.front().bytes);
        in.segments.pop_front();
        in.bytes -= received_.size();
        if (network_.on_arrival) network_.on_arrival(in.to);
        return received_;
      }
    }
    return {};
  }

  void close() override {
    in_->abort();
    if (!out_->silent) out_->finished = true;
    out_->changed.notify_all();
  }

 private:
  SimNetwork& network_;
  const std::shared_ptr<Pipe> in_, out_;
  const std::string key_;
  std::string received_;
};

class SimNetwork::Port final : public peer::Transport {
 public:
  Port(SimNetwork& network, std::string host, const std::string& number)
      : network_(network), host_(std::move(host)), contact_{host_ + ":" + number, "key" + number} {}
  ~Port() override { network_.listeners_.erase(contact_.address); }

  Result<peer::Contact> listen() override {
    network_.listeners_[contact_.address] = this;
    return contact_;
  }

  std::unique_ptr<peer::Link> accept() override {
    arrived_.wait([this] { return !backlog_.empty(); });
    Attempt attempt = std::move(backlog_.front());
    backlog_.pop_front();
    attempt.accepted->set(true);
    return std::move(attempt.link);
  }

  // A handshake needs both directions, and the other process must run.
  Result<std::unique_ptr<peer::Link>> connect(const std::string& address, Time deadline) override {
    const std::string host = address.substr(0, address.rfind(':'));
    rt::sleep_for(4 * network_.one_way_latency());
    if (network_.blocked(host_, host) || network_.blocked(host, host_) ||
        network_.powered_off_.contains(host)) {
      rt::sleep_until(deadline);
      return Reason::kTimeout;
    }
    const auto found = network_.listeners_.find(address);
    if (found == network_.listeners_.end()) return Err(Reason::kIo, "connection refused");
    Port& server = *found->second;
    const auto up = network_.make_pipe(host_, host), down = network_.make_pipe(host, host_);
    std::unique_ptr<peer::Link> link =
        std::make_unique<End>(network_, down, up, server.contact_.key);
    const auto accepted = std::make_shared<rt::Future<bool>>();
    server.backlog_.push_back({std::make_unique<End>(network_, up, down, contact_.key), accepted});
    server.arrived_.notify_all();
    if (!accepted->wait_until(deadline)) return Reason::kTimeout;
    return link;
  }

 private:
  struct Attempt {
    std::unique_ptr<peer::Link> link;
    std::shared_ptr<rt::Future<bool>> accepted;
  };

  SimNetwork& network_;
  const std::string host_;
  const peer::Contact contact_;
  std::deque<Attempt> backlog_;
  rt::Condition arrived_;
};

std::unique_ptr<peer::Transport> SimNetwork::make_transport(const std::string& host) {
  powered_off_.erase(host);
  return std::make_unique<Port>(*this, host, std::to_string(++transports_));
}

void SimNetwork::set_faults(const std::string& sender, const SimNetworkFaults& faults) {
  faults_[sender] = faults;
}

void SimNetwork::set_blocked(const std::string& from, const std::string& to, bool blocked) {
  if (blocked)
    blocked_.emplace(from, to);
  else
    blocked_.erase({from, to});
  for_each_pipe([](Pipe& pipe) { pipe.changed.notify_all(); });
}

void SimNetwork::partition(const std::string& a, const std::string& b, bool blocked) {
  set_blocked(a, b, blocked);
  set_blocked(b, a, blocked);
}

void SimNetwork::heal() {
  blocked_.clear();
  for_each_pipe([](Pipe& pipe) { pipe.changed.notify_all(); });
}

void SimNetwork::reset(const std::string& a, const std::string& b) {
  for_each_pipe([&](Pipe& pipe) {
    if ((pipe.from == a && pipe.to == b) || (pipe.from == b && pipe.to == a)) pipe.abort();
  });
}

void SimNetwork::power_off(const std::string& host) {
  powered_off_.insert(host);
  for_each_pipe([&](Pipe& pipe) { pipe.silent = pipe.silent || pipe.from == host; });
}

bool SimNetwork::blocked(const std::string& from, const std::string& to) const {
  return blocked_.contains({from, to});
}

std::shared_ptr<SimNetwork::Pipe> SimNetwork::make_pipe(const std::string& from,
                                                        const std::string& to) {
  std::erase_if(pipes_, [](const auto& pipe) { return pipe.expired(); });
  const auto pipe = std::make_shared<Pipe>();
  pipe->from = from;
  pipe->to = to;
  pipes_.push_back(pipe);
  return pipe;
}

void SimNetwork::for_each_pipe(const std::function<void(Pipe&)>& visit) {
  for (const auto& known : pipes_)
    if (const auto pipe = known.lock()) visit(*pipe);
}

SimFrameFault SimNetwork::choose_fault(const Pipe& pipe, std::string_view bytes) {
  peer::FrameReader reader;
  reader.append(bytes);
  const std::optional<peer::Frame> frame = reader.next().value_or(std::nullopt);
  if (!frame) return SimFrameFault::kNone;  // a test sends bytes of its own
  frames_++;
  if (frame->type == peer::FrameType::kRequest) requests_++;
  const auto hook = on_frame;
  SimFrameFault fault = hook ? hook(pipe.from, pipe.to, *frame) : SimFrameFault::kNone;
  const SimNetworkFaults& rates = faults_[pipe.from];
  const std::array shares{rates.lose, rates.reset, rates.repeat, rates.late};  // as SimFrameFault
  std::uint64_t draw = network_random(10'000);
  for (std::size_t i = 0; i < shares.size() && fault == SimFrameFault::kNone; draw -= shares[i++])
    if (draw < shares[i]) fault = static_cast<SimFrameFault>(i + 1);
  constexpr std::array kNames{"", "lost frame", "reset link", "repeated frame", "late frame"};
  if (fault != SimFrameFault::kNone) fault_counts_[kNames.at(static_cast<std::size_t>(fault))]++;
  return fault;
}

}  // namespace etcfs::sim
