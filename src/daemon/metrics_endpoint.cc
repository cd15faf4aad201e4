#include "daemon/metrics_endpoint.h"

#include <arpa/inet.h>
#include <microhttpd.h>
#include <netinet/in.h>

#include <cerrno>
#include <charconv>
#include <cstring>
#include <optional>
#include <string_view>

#include "base/log.h"

namespace etcfs::daemon {
namespace {

constexpr unsigned kConnections = 16, kIdleS = 30;

std::optional<sockaddr_storage> parse(std::string_view where) {
  sockaddr_storage out{};
  const std::size_t colon = where.rfind(':');
  std::string host(colon == std::string_view::npos ? "127.0.0.1" : where.substr(0, colon));
  const std::string_view port = where.substr(colon == std::string_view::npos ? 0 : colon + 1);
  std::uint16_t number = 0;
  const auto [end, error] = std::from_chars(port.data(), port.data() + port.size(), number);
  if (error != std::errc() || end != port.data() + port.size() || number == 0) return std::nullopt;
  auto& v4 = reinterpret_cast<sockaddr_in&>(out);
  auto& v6 = reinterpret_cast<sockaddr_in6&>(out);
  if (host.starts_with('[') && host.ends_with(']')) {
    host = host.substr(1, host.size() - 2);
    if (::inet_pton(AF_INET6, host.c_str(), &v6.sin6_addr) != 1) return std::nullopt;
    v6.sin6_family = AF_INET6;
    v6.sin6_port = htons(number);
    return out;
  }
  if (::inet_pton(AF_INET, host.c_str(), &v4.sin_addr) != 1) return std::nullopt;
  v4.sin_family = AF_INET;
  v4.sin_port = htons(number);
  return out;
}

MHD_Result reply(MHD_Connection* connection, unsigned status, std::string text) {
  MHD_Response* const response =
      MHD_create_response_from_buffer(text.size(), text.data(), MHD_RESPMEM_MUST_COPY);
  if (!response) return MHD_NO;
  MHD_add_response_header(response, "Content-Type", "text/plain; version=0.0.4; charset=utf-8");
  const MHD_Result queued = MHD_queue_response(connection, status, response);
  MHD_destroy_response(response);
  return queued;
}

// Called once with the head of a request, and again when all of it is there.
MHD_Result answer(void* text, MHD_Connection* connection, const char* url, const char* method,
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
  if (std::strcmp(method, "GET") != 0) return reply(connection, MHD_HTTP_METHOD_NOT_ALLOWED, "");
  if (std::strcmp(url, "/metrics") != 0)
    return reply(connection, MHD_HTTP_NOT_FOUND, "see /metrics\n");
  return reply(connection, MHD_HTTP_OK, (*static_cast<std::function<std::string()>*>(text))());
}

}  // namespace

MetricsEndpoint::MetricsEndpoint(rt::Runtime& runtime, std::function<std::string()> text)
    : runtime_(runtime), text_(std::move(text)), group_(runtime, "metrics") {}

MetricsEndpoint::~MetricsEndpoint() {
  group_.kill();
  if (fd_ >= 0) runtime_.remove_poll(fd_);
  if (http_) MHD_stop_daemon(http_);
}

std::string MetricsEndpoint::listen(const std::string& where) {
  const auto address = parse(where);
  if (!address) return "'" + where + "' is not PORT, ADDRESS:PORT or [ADDRESS]:PORT";
  const unsigned flags = MHD_USE_EPOLL | (address->ss_family == AF_INET6 ? MHD_USE_IPv6 : 0);
  http_ = MHD_start_daemon(flags, 0, nullptr, nullptr, &answer, &text_, MHD_OPTION_SOCK_ADDR,
                           &*address, MHD_OPTION_CONNECTION_LIMIT, kConnections,
                           MHD_OPTION_CONNECTION_TIMEOUT, kIdleS, MHD_OPTION_END);
  if (!http_) return "cannot listen on " + where + ": " + std::strerror(errno);
  fd_ = MHD_get_daemon_info(http_, MHD_DAEMON_INFO_EPOLL_FD)->epoll_fd;
  runtime_.add_poll(fd_, [this] { serve(); });
  group_.spawn([this] {  // nothing else tells that a connection has been idle for too long
    for (;; serve()) rt::sleep_for(std::chrono::seconds(kIdleS));
  });
  return {};
}

// What the library has put aside for later does not show on its descriptor.
void MetricsEndpoint::serve() {
  const rt::NoBlockScope no_block;
  MHD_UNSIGNED_LONG_LONG wait_ms = 0;
  do MHD_run(http_);
  while (MHD_get_timeout(http_, &wait_ms) == MHD_YES && wait_ms == 0);
}

}  // namespace etcfs::daemon
