#pragma once

#include <poll.h>
#include <unistd.h>

#include <cerrno>
#include <string_view>

namespace etcfs {

// Blocks the thread, also on a non-blocking descriptor. False if a write has failed.
inline bool write_all(int fd, std::string_view text) {
  while (!text.empty()) {
    const ssize_t written = ::write(fd, text.data(), text.size());
    pollfd writable{fd, POLLOUT, 0};
    if (written > 0)
      text.remove_prefix(static_cast<std::size_t>(written));
    else if (written < 0 && errno == EAGAIN)
      ::poll(&writable, 1, -1);
    else if (written == 0 || errno != EINTR)
      return false;
  }
  return true;
}

}  // namespace etcfs
