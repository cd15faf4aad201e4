// Non-blocking TCP sockets on the runtime's event loop. Nothing here resolves a name, because that
// would stop the loop.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <set>
#include <string>

#include "base/result.h"
#include "input/endpoint.h"
#include "rt/rt.h"

namespace etcfs::peer {

class Socket {
 public:
  // kBusy: the port is taken.
  static Result<std::unique_ptr<Socket>> listen(const input::Endpoint& address);
  static Result<std::unique_ptr<Socket>> connect(const input::Endpoint& address,
                                                 Time deadline);  // blocks
  explicit Socket(int fd) : fd_(fd) {}
  ~Socket() { close(); }
  Socket(const Socket&) = delete;

  Result<std::unique_ptr<Socket>> accept();  // blocks

  // Blocks until bytes arrive. Returns 0 at the deadline or the end of the connection. The loop
  // spins while bytes are waiting and no fiber receives them.
  std::size_t receive(char* buffer, std::size_t capacity, Time deadline);
  void send(std::string_view bytes);  // queues the rest; closes the socket after a failure
  std::size_t queued_bytes() const { return queued_.size(); }
  void close();

 private:
  void start_polling();
  void stop_polling();
  bool await_event(Time deadline);  // false: the deadline has passed, or the socket is closed
  std::size_t transmit(std::string_view bytes);
  void flush();

  rt::Runtime& runtime_ = rt::Runtime::current();
  int fd_;
  bool polling_ = false, event_ = false;
  std::string queued_;
  rt::Condition changed_;
};

// The local IP address of this process's TCP connections to one of these remote ports. It prefers
// one that is not a loopback address, if need be that of the route to one of `remote_hosts`.
Result<std::string> source_address(const std::set<std::uint16_t>& remote_ports,
                                   const std::set<std::string>& remote_hosts);

}  // namespace etcfs::peer
