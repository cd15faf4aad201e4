#include "peer/tls/socket.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cerrno>
#include <charconv>
#include <filesystem>

#include "rt/poll_writable.h"

namespace etcfs::peer {
namespace {

constexpr int kListenBacklog = 128;

union SocketAddress {
  sockaddr_storage storage{};
  sockaddr any;
  sockaddr_in v4;
  sockaddr_in6 v6;
};

Result<SocketAddress> to_socket_address(const input::Endpoint& endpoint) {
  SocketAddress address;
  if (::inet_pton(AF_INET, endpoint.host.c_str(), &address.v4.sin_addr) == 1) {
    address.v4.sin_family = AF_INET;
    address.v4.sin_port = htons(endpoint.port);
  } else if (::inet_pton(AF_INET6, endpoint.host.c_str(), &address.v6.sin6_addr) == 1) {
    address.v6.sin6_family = AF_INET6;
    address.v6.sin6_port = htons(endpoint.port);
  } else {
    return invalid(endpoint.host + " is not an IP address");
  }
  return address;
}

// Without a host for what no other node could connect to. gRPC reaches IPv4 through IPv6 sockets.
input::Endpoint to_endpoint(const SocketAddress& address) {
  char text[INET6_ADDRSTRLEN] = {};
  if (address.any.sa_family == AF_INET) {
    ::inet_ntop(AF_INET, &address.v4.sin_addr, text, sizeof text);
    return {text, ntohs(address.v4.sin_port)};
  }
  const in6_addr& ip = address.v6.sin6_addr;
  if (address.any.sa_family != AF_INET6 || IN6_IS_ADDR_LINKLOCAL(&ip)) return {};
  if (IN6_IS_ADDR_V4MAPPED(&ip))
    ::inet_ntop(AF_INET, &ip.s6_addr[12], text, sizeof text);
  else
    ::inet_ntop(AF_INET6, &ip, text, sizeof text);
  return {text, ntohs(address.v6.sin6_port)};
}

input::Endpoint end_of(int fd, int (*query)(int, sockaddr*, socklen_t*)) {
  SocketAddress address;
  socklen_t size = sizeof address;
  return query(fd, &address.any, &size) == 0 ? to_endpoint(address) : input::Endpoint{};
}

// Empty for a host name, or without a route. Connecting a UDP socket sends nothing.
std::string source_of_route(const input::Endpoint& remote) {
  const Result<SocketAddress> address = to_socket_address(remote);
  if (!address) return {};
  const int fd = ::socket(address->any.sa_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  if (fd < 0) return {};
  const bool routed = ::connect(fd, &address->any, sizeof *address) == 0;
  std::string host = routed ? end_of(fd, ::getsockname).host : std::string();
  ::close(fd);
  return host;
}

// Accepted sockets inherit TCP_NODELAY.
Result<int> open_tcp_socket(const SocketAddress& address) {
  const int fd = ::socket(address.any.sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  if (fd < 0) return system_failure("cannot create a socket");
  const int on = 1;
  ::setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
  return fd;
}

}  // namespace

Result<std::unique_ptr<Socket>> Socket::listen(const input::Endpoint& address) {
  ETCFS_TRY(const SocketAddress local, to_socket_address(address));
  ETCFS_TRY(const int fd, open_tcp_socket(local));
  auto socket = std::make_unique<Socket>(fd);
  const std::string subject = "cannot listen on " + address.authority();
  const int on = 1;  // the connections of a previous process may be in TIME_WAIT
  ::setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (::bind(fd, &local.any, sizeof local) == 0 && ::listen(fd, kListenBacklog) == 0) return socket;
  return errno == EADDRINUSE ? Err(Reason::kBusy) : system_failure(subject);
}

Result<std::unique_ptr<Socket>> Socket::connect(const input::Endpoint& address, Time deadline) {
  ETCFS_TRY(const SocketAddress remote, to_socket_address(address));
  ETCFS_TRY(const int fd, open_tcp_socket(remote));
  auto socket = std::make_unique<Socket>(fd);
  if (::connect(fd, &remote.any, sizeof remote) != 0 && errno != EINPROGRESS)
    return system_failure("cannot connect");
  socket->start_polling();
  rt::poll_writable(socket->runtime_, fd, true);
  if (!socket->await_event(deadline)) return Err(Reason::kTimeout, "cannot connect: timed out");
  rt::poll_writable(socket->runtime_, fd, false);
  int error = 0;
  socklen_t size = sizeof error;
  if (::getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size) == 0 && error == 0) return socket;
  if (error != 0) errno = error;
  return system_failure("cannot connect");
}

// Polls only while it waits, so that the caller can pause with connections pending.
Result<std::unique_ptr<Socket>> Socket::accept() {
  start_polling();
  await_event(Time::max());
  stop_polling();
  const int fd = ::accept4(fd_, nullptr, nullptr, SOCK_NONBLOCK | SOCK_CLOEXEC);
  if (fd < 0) return system_failure("cannot accept a connection");
  auto socket = std::make_unique<Socket>(fd);
  socket->start_polling();
  return socket;
}

std::size_t Socket::receive(char* buffer, std::size_t capacity, Time deadline) {
  // Waiting first saves a failed system call per message, and lets other fibers run in between.
  while (await_event(deadline)) {
    const ssize_t received = ::recv(fd_, buffer, capacity, 0);
    if (received > 0) return static_cast<std::size_t>(received);
    if (received == 0 || (errno != EAGAIN && errno != EINTR)) close();
  }
  return 0;
}

void Socket::send(std::string_view bytes) {
  const bool idle = queued_.empty();
  if (idle) bytes.remove_prefix(transmit(bytes));
  if (bytes.empty() || fd_ < 0) return;
  queued_ += bytes;
  if (idle) rt::poll_writable(runtime_, fd_, true);
}

std::size_t Socket::transmit(std::string_view bytes) {
  if (fd_ < 0) return 0;
  const ssize_t sent = ::send(fd_, bytes.data(), bytes.size(), MSG_NOSIGNAL);
  if (sent >= 0) return static_cast<std::size_t>(sent);
  if (errno != EAGAIN && errno != EINTR) close();
  return 0;
}

void Socket::flush() {
  if (queued_.empty()) return;
  queued_.erase(0, transmit(queued_));
  if (!queued_.empty() || fd_ < 0) return;
  queued_.shrink_to_fit();
  rt::poll_writable(runtime_, fd_, false);
}

void Socket::close() {
  if (fd_ < 0) return;
  stop_polling();
  ::close(std::exchange(fd_, -1));
  std::string().swap(queued_);  // a running handler can keep this object for long
  changed_.notify_all();
}

void Socket::start_polling() {
  polling_ = true;
  runtime_.add_poll(fd_, [this] {
    flush();
    event_ = true;
    changed_.notify_all();
  });
}

void Socket::stop_polling() {
  if (std::exchange(polling_, false)) runtime_.remove_poll(fd_);
}

bool Socket::await_event(Time deadline) {
  const auto ready = [this] { return event_ || fd_ < 0; };
  if (deadline == Time::max())
    changed_.wait(ready);
  else
    changed_.wait_until(deadline, ready);
  return std::exchange(event_, false) && fd_ >= 0;
}

// gRPC does not reveal its sockets, and resolving etcd's names again could give another route.
Result<std::string> source_address(const std::set<std::uint16_t>& remote_ports,
                                   const std::set<std::string>& remote_hosts) {
  std::set<std::pair<bool, std::string>> found;
  std::error_code error;
  for (std::filesystem::directory_iterator entry("/proc/self/fd", error), end;
       !error && entry != end; entry.increment(error)) {
    const std::string name = entry->path().filename();
    int fd = -1;
    std::from_chars(name.data(), name.data() + name.size(), fd);
    if (!remote_ports.contains(end_of(fd, ::getpeername).port)) continue;
    const std::string host = end_of(fd, ::getsockname).host;
    if (!host.empty()) found.emplace(input::is_loopback(host), host);
  }
  // gRPC connects to an endpoint at its first use, so a new process may have only the local one.
  if (!found.empty() && found.begin()->first)
    for (const std::string& remote : remote_hosts) {
      const std::string host = source_of_route({remote, *remote_ports.begin()});
      if (!host.empty() && !input::is_loopback(host)) return host;
    }
  if (!found.empty()) return found.begin()->second;
  return Err(Reason::kUnavailable,
             "cannot find the address from which this node reaches etcd; set peer-address");
}

}  // namespace etcfs::peer
