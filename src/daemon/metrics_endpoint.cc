#include "daemon/metrics_endpoint.h"

#include <microhttpd.h>
#include <netdb.h>
#include <netinet/in.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <string_view>

#include "base/log.h"
#include "input/endpoint.h"
#include "rt/worker.h"

namespace etcfs::daemon {
namespace {

constexpr unsigned kConnections = 16, kIdleS = 30;

// Prefers IPv4 where a name has addresses of both kinds, as localhost does.
Result<sockaddr_storage> resolve(std::string_view where) {
  ETCFS_TRY(const auto parsed, input::parse_listen_address(where));
  const addrinfo hints{.ai_socktype = SOCK_STREAM};
  addrinfo* found = nullptr;
  const std::string port = std::to_string(parsed.port);
  if (const int error = ::getaddrinfo(parsed.host.c_str(), port.c_str(), &hints, &found))
    return invalid("cannot resolve '" + parsed.host + "': " + ::gai_strerror(error));
  sockaddr_storage out{};
  for (const addrinfo* a = found; a && out.ss_family != AF_INET; a = a->ai_next)
    std::memcpy(&out, a->ai_addr, a->ai_addrlen);
  ::freeaddrinfo(found);
  return out;
}

Result<void> bind_unix(int fd, const std::string& path) {
  sockaddr_un address{.sun_family = AF_UNIX};
  path.copy(address.sun_path, sizeof address.sun_path - 1);
  ::unlink(path.c_str());
  if (::bind(fd, reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0 ||
      ::chmod(path.c_str(), 0600) != 0 || ::listen(fd, kConnections) != 0)
    return system_failure("cannot listen on " + path);
  return {};
}

MHD_Result reply(MHD_Connection* connection, MetricsEndpoint::Page page) {
  MHD_Response* const response =
      MHD_create_response_from_buffer(page.body.size(), page.body.data(), MHD_RESPMEM_MUST_COPY);
  if (!response) return MHD_NO;
  MHD_add_response_header(response, "Content-Type", page.content_type);
  const MHD_Result queued = MHD_queue_response(connection, page.status, response);
  MHD_destroy_response(response);
  return queued;
}

// Called once with the head of a request, and again when all of it is there.
MHD_Result answer(void* handler, MHD_Connection* connection, const char* url, const char* method,
                  const char*, const char*, std::size_t* body, void** seen) {
  static int once;
  if (!*seen) {
    *seen = &once;
    return MHD_YES;
  }
  if (*body > 0) {
    *body = 0;
    return MHD_YES;
  }
  if (std::strcmp(method, "GET") != 0 && std::strcmp(method, "HEAD") != 0)
    return reply(connection, {MHD_HTTP_METHOD_NOT_ALLOWED});
  const int socket =
      MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
  return reply(connection, (*static_cast<MetricsEndpoint::Handler*>(handler))(url, socket));
}

}  // namespace

MetricsEndpoint::MetricsEndpoint(rt::Runtime& runtime, Handler handler)
    : runtime_(runtime), handler_(std::move(handler)), group_(runtime, "metrics") {}

MetricsEndpoint::~MetricsEndpoint() {
  group_.kill();
  if (fd_ >= 0) runtime_.remove_poll(fd_);
  if (http_) MHD_stop_daemon(http_);
}

Result<void> MetricsEndpoint::listen(const std::string& where) {
  const auto address = rt::offload([where] { return resolve(where); });
  if (!address) return address.failure();
  const unsigned flags = MHD_USE_EPOLL | (address->ss_family == AF_INET6 ? MHD_USE_IPv6 : 0);
  http_ = MHD_start_daemon(flags, 0, nullptr, nullptr, &answer, &handler_, MHD_OPTION_SOCK_ADDR,
                           &*address, MHD_OPTION_CONNECTION_LIMIT, kConnections,
                           MHD_OPTION_CONNECTION_TIMEOUT, kIdleS, MHD_OPTION_END);
  if (!http_) return system_failure("cannot listen on " + where);
  poll();
  return {};
}

Result<void> MetricsEndpoint::listen_unix(const std::string& path) {
  const int fd = ::socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  if (fd < 0) return system_failure("cannot listen on " + path);
  if (auto bound = rt::offload([=] { return bind_unix(fd, path); }, std::set{fd}); !bound) {
    ::close(fd);
    return bound;
  }
  http_ = MHD_start_daemon(MHD_USE_EPOLL, 0, nullptr, nullptr, &answer, &handler_,
                           MHD_OPTION_LISTEN_SOCKET, fd, MHD_OPTION_CONNECTION_LIMIT, kConnections,
                           MHD_OPTION_CONNECTION_TIMEOUT, kIdleS, MHD_OPTION_END);
  if (!http_) return system_failure("cannot serve on " + path);
  poll();
  return {};
}

void MetricsEndpoint::poll() {
  fd_ = MHD_get_daemon_info(http_, MHD_DAEMON_INFO_EPOLL_FD)->epoll_fd;
  runtime_.add_poll(fd_, [this] { serve(); });
  group_.spawn([this] {  // nothing else tells that a connection has been idle for too long
    for (;; serve()) rt::sleep_for(std::chrono::seconds(kIdleS));
  });
}

// What the library has put aside for later does not show on its descriptor.
void MetricsEndpoint::serve() {
  const rt::NoBlockScope no_block;
  MHD_UNSIGNED_LONG_LONG wait_ms = 0;
  do {
    MHD_run(http_);
    MHD_run(http_);  // after the connection limit, only a further run resumes listening
  } while (MHD_get_timeout(http_, &wait_ms) == MHD_YES && wait_ms == 0);
}

}  // namespace etcfs::daemon
