#include "block/reservations/multipathd.h"

#include <sys/socket.h>
#include <sys/un.h>

#include <cstddef>
#include <sstream>
#include <string_view>

#include "base/units.h"
#include "block/uring_files.h"

namespace etcfs::block {
namespace {

constexpr std::string_view kMultipathdSocket = "/org/kernel/linux/storage/multipathd";  // abstract
constexpr std::size_t kLongestMultipathdReply = 4 * kMiB;

bool connect_to_multipathd(int fd) {
  const timeval timeout{.tv_sec = 2};
  for (const int option : {SO_SNDTIMEO, SO_RCVTIMEO})
    if (::setsockopt(fd, SOL_SOCKET, option, &timeout, sizeof timeout) != 0) return false;
  sockaddr_un address{.sun_family = AF_UNIX};
  const std::size_t name_bytes =
      1 + kMultipathdSocket.copy(address.sun_path + 1, kMultipathdSocket.size());
  const auto address_bytes = static_cast<socklen_t>(offsetof(sockaddr_un, sun_path) + name_bytes);
  if (::connect(fd, reinterpret_cast<const sockaddr*>(&address), address_bytes) != 0) return false;
  ucred peer{};  // any user can bind an abstract name
  socklen_t peer_bytes = sizeof peer;
  return ::getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &peer_bytes) == 0 && peer.uid == 0;
}

// The number of the first line "NAME NUMBER [UNIT]", or 0.
std::int64_t listed_number(const std::string& reply, const std::string& name,
                           const std::string& unit) {
  std::istringstream lines(reply);
  for (std::string line; std::getline(lines, line);) {
    std::string first, third;
    std::int32_t number = 0;
    std::istringstream(line) >> first >> number >> third;
    if (first == name && third == unit) return number;
  }
  return 0;
}

}  // namespace

// A message is its length as a size_t, and then a string with its terminator.
std::string ask_multipathd(const std::string& command) {
  const Fd link(::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const auto send = [&](const void* data, std::size_t bytes) {
    return ::send(link.get(), data, bytes, MSG_NOSIGNAL) == static_cast<ssize_t>(bytes);
  };
  const auto receive = [&](void* data, std::size_t bytes) {
    return ::recv(link.get(), data, bytes, MSG_WAITALL) == static_cast<ssize_t>(bytes);
  };
  std::size_t length = command.size() + 1;
  if (!connect_to_multipathd(link.get()) || !send(&length, sizeof length) ||
      !send(command.c_str(), length) || !receive(&length, sizeof length) || length == 0 ||
      length > kLongestMultipathdReply)
    return {};
  std::string reply(length, '\0');
  if (!receive(reply.data(), length)) return {};
  reply.pop_back();
  return reply;
}

std::int64_t queueing_seconds(const std::string& map,
                              const std::function<std::string(const std::string&)>& ask) {
  const std::int64_t checks = listed_number(ask("show maps raw format \"%n %Q\""), map, "chk");
  if (checks <= 0) return -1;
  const std::int64_t interval = listed_number(ask("show config"), "polling_interval", "");
  return interval > 0 ? checks * interval + 1 : -1;  // multipathd counts one more second
}

}  // namespace etcfs::block
