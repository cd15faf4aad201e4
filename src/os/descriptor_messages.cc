#include "os/descriptor_messages.h"

#include <poll.h>
#include <sys/socket.h>
#include <sys/un.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/assert.h"

namespace etcfs::os {
namespace {

struct RawMessage {
  explicit RawMessage(std::string content) : text(std::move(content)) {}
  RawMessage(const RawMessage&) = delete;

  std::string text;
  alignas(cmsghdr) char control[CMSG_SPACE(sizeof(int) * kMaxDescriptorsPerMessage)] = {};
  iovec data{text.data(), text.size()};
  msghdr header{
      .msg_iov = &data, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
};

}  // namespace

bool send_descriptors(int socket, std::string_view text, std::span<const int> files) {
  ETCFS_ASSERT(files.size() <= kMaxDescriptorsPerMessage);
  RawMessage message{std::string(text)};
  message.header.msg_controllen = CMSG_SPACE(files.size_bytes());
  cmsghdr* rights = CMSG_FIRSTHDR(&message.header);
  rights->cmsg_level = SOL_SOCKET;
  rights->cmsg_type = SCM_RIGHTS;
  rights->cmsg_len = CMSG_LEN(files.size_bytes());
  std::ranges::copy(files, reinterpret_cast<int*>(CMSG_DATA(rights)));
  return ::sendmsg(socket, &message.header, MSG_NOSIGNAL | MSG_DONTWAIT) >= 0;
}

std::optional<DescriptorMessage> receive_descriptors(int socket, std::size_t max_text_bytes) {
  RawMessage raw(std::string(max_text_bytes, '\0'));
  const ssize_t size = ::recvmsg(socket, &raw.header, MSG_CMSG_CLOEXEC | MSG_DONTWAIT);
  if (size < 0) return std::nullopt;
  DescriptorMessage message{.text = raw.text.substr(0, static_cast<std::size_t>(size))};
  const cmsghdr* rights = CMSG_FIRSTHDR(&raw.header);
  if (rights == nullptr || rights->cmsg_type != SCM_RIGHTS) return message;
  for (std::size_t i = 0; i < (rights->cmsg_len - CMSG_LEN(0)) / sizeof(int); i++) {
    int number = -1;
    std::memcpy(&number, CMSG_DATA(rights) + i * sizeof number, sizeof number);
    message.files.emplace_back(number);
  }
  return message;
}

// The kernel chooses the address. A connected socket accepts messages only from its peer.
int open_descriptor_store() {
  const int store = ::socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  sockaddr_un own{.sun_family = AF_UNIX};
  auto* const address = reinterpret_cast<sockaddr*>(&own);
  socklen_t size = sizeof own;
  if (::bind(store, address, sizeof own.sun_family) == 0 &&
      ::getsockname(store, address, &size) == 0 && ::connect(store, address, size) == 0) {
    while (receive_descriptors(store, 0)) continue;  // of a stranger, before the connect
    return store;
  }
  if (store >= 0) ::close(store);
  return -1;
}

bool has_message(int socket) {
  pollfd readable{socket, POLLIN, 0};
  return ::poll(&readable, 1, 0) == 1 && (readable.revents & POLLIN) != 0;
}

}  // namespace etcfs::os
