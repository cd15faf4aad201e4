#include "ctl/top/status_client.h"

#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <cstring>

#include "input/monitor_socket.h"

namespace etcfs::ctl {
namespace {

// Returns 0 or an errno.
int get_page(int fd, const std::string& path, std::string& reply) {
  constexpr std::string_view kRequest = "GET /status HTTP/1.0\r\n\r\n";
  constexpr timeval kTimeout{.tv_sec = 2};
  sockaddr_un address{.sun_family = AF_UNIX};
  path.copy(address.sun_path, sizeof address.sun_path - 1);
  for (const int option : {SO_SNDTIMEO, SO_RCVTIMEO})  // the first also limits connect()
    if (::setsockopt(fd, SOL_SOCKET, option, &kTimeout, sizeof kTimeout) != 0) return errno;
  if (::connect(fd, reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0 ||
      ::send(fd, kRequest.data(), kRequest.size(), MSG_NOSIGNAL) < 0)
    return errno;
  std::array<char, 16384> buffer{};
  while (const ssize_t n = ::read(fd, buffer.data(), buffer.size())) {
    if (n < 0 && errno != EINTR) return errno;
    if (n > 0) reply.append(buffer.data(), static_cast<std::size_t>(n));
  }
  return 0;
}

std::string explain(int error) {
  switch (error) {
    case EAGAIN:
      return "no reply within 2 s: the daemon is stopped or gets no CPU time";
    case EACCES:
      return "permission denied: run etcfsctl top as root, with CAP_SYS_ADMIN";
    case ENOENT:
    case ECONNREFUSED:
      return "no daemon is listening: it has died, is restarting or is of an older release";
    default:
      return std::strerror(error);
  }
}

}  // namespace

Result<std::string> fetch_status(const std::string& device) {
  const std::string path = input::monitor_socket_path(device);
  std::string reply;
  const int fd = ::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
  const int error = fd < 0 ? errno : get_page(fd, path, reply);
  if (fd >= 0) ::close(fd);
  if (error != 0) return invalid(path + ": " + explain(error));
  const std::size_t headers_end = reply.find("\r\n\r\n");
  if (headers_end == std::string::npos) return invalid(path + ": the daemon closed the connection");
  if (reply.compare(std::string_view("HTTP/1.x ").size(), 3, "403") == 0)
    return invalid(path + ": " + explain(EACCES));
  return reply.substr(headers_end + 4);
}

}  // namespace etcfs::ctl
