#include "ctl/replication/descriptor_pipe.h"

#include <poll.h>
#include <unistd.h>

#include <array>

#include "ctl/progress/waiting.h"

namespace etcfs::ctl::replication {
namespace {

// Returns false if nothing has happened in that time.
bool await_events(std::span<pollfd> wanted, Nanos timeout) {
  const auto milliseconds = std::chrono::duration_cast<std::chrono::milliseconds>(timeout);
  return ::poll(wanted.data(), wanted.size(), static_cast<int>(milliseconds.count())) != 0;
}

}  // namespace

Err DescriptorPipe::silence() const {
  return Err(Reason::kTimeout, peer_ + " has been silent for longer than --idle-timeout");
}

Result<bool> DescriptorPipe::write(std::string_view bytes) {
  for (Waiting waiting(peer_ + " to accept data"); !bytes.empty(); waiting.note_progress()) {
    const ssize_t done = ::write(output_, bytes.data(), bytes.size());
    if (done > 0) {
      bytes.remove_prefix(static_cast<std::size_t>(done));
      continue;
    }
    if (errno == EINTR) continue;
    if (errno == EAGAIN) {
      std::array<pollfd, 2> wanted{{{output_, POLLOUT}, {input_, POLLIN}}};
      if (!await_events(wanted, idle_timeout_)) return silence();
      if (wanted[1].revents == 0) continue;
    } else if (errno != EPIPE && errno != ECONNRESET) {
      return invalid(system_failure("cannot write to " + peer_).message());
    }
    return false;
  }
  return true;
}

Result<std::size_t> DescriptorPipe::read(std::span<char> into) {
  std::size_t done = 0;
  for (Waiting waiting("a message from " + peer_); done < into.size(); waiting.note_progress()) {
    pollfd wanted{input_, POLLIN};
    if (!await_events({&wanted, 1}, idle_timeout_)) return silence();
    if (wanted.revents == 0) continue;
    const ssize_t got = ::read(input_, into.data() + done, into.size() - done);
    if (got > 0)
      done += static_cast<std::size_t>(got);
    else if (got == 0 || errno == ECONNRESET)
      break;
    else if (errno != EINTR && errno != EAGAIN)
      return invalid(system_failure("cannot read from " + peer_).message());
  }
  return done;
}

}  // namespace etcfs::ctl::replication
