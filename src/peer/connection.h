// Connection: the frames on one authenticated link. It matches replies to calls, keeps the peer's
// latest clock stamp, and closes itself if the peer is silent while it is in use.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "peer/frame.h"
#include "peer/transport.h"
#include "rt/rt.h"

namespace etcfs::peer {

class Connection {
 public:
  static constexpr unsigned kTicksPerLifetime = 5;
  static constexpr Nanos kInUse = 5s;  // after the last use

  Connection(std::unique_ptr<Link> link, Nanos lifetime)
      : link_(std::move(link)), lifetime_(lifetime) {}

  // For one fiber. Blocks until a hello, a welcome or a new request arrives, and handles all other
  // frames itself. Empty: the connection is closed.
  std::optional<Frame> receive();
  void send(Frame frame);  // does not block
  // As Channel::call(). `lease_deadline` is when the caller's epoch can end at the earliest.
  Reply call(Service service, std::string payload, Time deadline,
             const std::function<Time()>& lease_deadline);

  // Marks the connection as in use. Returns whether the peer has sent something recently, and
  // pings it otherwise.
  bool use();
  // To be called kTicksPerLifetime times per lifetime. Silence is counted in ticks, so that a pause
  // of this process is not blamed on the peer.
  void tick();
  void close(std::string fault = {});

  bool closed() const { return closed_; }
  const std::string& fault() const { return fault_; }  // what the peer did wrong, if anything
  const std::string& peer_key() const { return link_->peer_key(); }

 private:
  struct Call;

  bool fresh() const { return rt::now() - stamp_received_ < lifetime_; }
  void ping();
  bool consume(Frame& frame);  // false: receive() returns it

  const std::unique_ptr<Link> link_;
  const Nanos lifetime_;
  FrameReader reader_;
  bool closed_ = false;
  std::string fault_;
  rt::Condition changed_;  // a stamp has arrived, or the connection is closed

  Time stamp_{};  // on the peer's clock
  Time stamp_received_ = rt::now() - lifetime_;
  Time used_until_ = rt::now() + kInUse;
  unsigned silent_ticks_ = 0;
  bool pinged_ = false;  // since the last bytes arrived

  std::uint64_t last_sent_id_ = 0, last_received_id_ = 0;
  std::map<std::uint64_t, Call*> calls_;
};

}  // namespace etcfs::peer
