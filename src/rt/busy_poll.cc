#include "rt/busy_poll.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>

namespace etcfs::rt {
namespace {

constexpr Nanos kAskAgain = std::chrono::milliseconds(1);

// The first bytes of a small file, from its beginning; empty if there are none.
template <std::size_t N>
const char* read_text(int fd, char (&into)[N]) {
  const ssize_t n = fd < 0 ? 0 : ::pread(fd, into, N - 1, 0);
  into[std::max<ssize_t>(n, 0)] = 0;
  return into;
}

}  // namespace

BusyPoll::BusyPoll(const char* load, unsigned cpus) : cpus_(cpus) {
  useful_ = load && cpus >= 2;  // with a single CPU whoever is to bring work cannot run
  if (useful_) load_fd_ = ::open(load, O_RDONLY | O_CLOEXEC);
}

BusyPoll::~BusyPoll() {
  if (load_fd_ >= 0) ::close(load_fd_);
}

Nanos BusyPoll::patience(Time now) {
  return limit_ > Nanos::zero() && !deep_queue_ && !crowded(now) ? limit_ : Nanos::zero();
}

void BusyPoll::slept(Nanos idle) {
  if (!useful_) return;
  if (idle > kMost)
    limit_ = limit_ > kFirst ? limit_ / 2 : Nanos::zero();
  else if (idle > limit_)
    limit_ = std::clamp(2 * limit_, kFirst, kMost);
}

// Ourselves and whoever we have just answered are among those that want to run.
bool BusyPoll::crowded(Time now) {
  if (now - asked_ < kAskAgain) return crowded_;
  asked_ = now;
  char text[64];
  unsigned running = 0;
  crowded_ =
      std::sscanf(read_text(load_fd_, text), "%*s %*s %*s %u/", &running) == 1 && running > cpus_;
  return crowded_;
}

}  // namespace etcfs::rt
