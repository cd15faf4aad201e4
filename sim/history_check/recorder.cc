#include "sim/history_check/recorder.h"

#include <string.h>
#include <time.h>
#include <unistd.h>

#include <cerrno>

#include "base/assert.h"

namespace etcfs::history_check {
namespace {

std::int64_t now_ns() {
  timespec t{};
  ::clock_gettime(CLOCK_MONOTONIC, &t);
  return static_cast<std::int64_t>(t.tv_sec) * 1'000'000'000 + t.tv_nsec;
}

bool says_nothing(int error) {
  return error == EIO || error == ETIMEDOUT || error == EINTR || error == ENOTCONN ||
         error == ECONNABORTED || error == ENODEV || error == ESHUTDOWN || error == EREMOTEIO;
}

}  // namespace

Recorder::Recorder(int fd, std::string node, std::int64_t process)
    : fd_(fd), head_(Members().add("node", node).add("process", process)) {}

void Recorder::write_line(const char* event, const Members& members) {
  const std::string line =
      Members().add("event", event).add(head_).add("time", now_ns()).add(members).line();
  // One write, so that lines of several processes do not mix.
  ETCFS_ASSERT(::write(fd_, line.data(), line.size()) == static_cast<ssize_t>(line.size()));
}

void Recorder::invoke(const char* op, const Members& args) {
  calls_++;
  write_line("invoke", Members().add("op", std::string_view(op)).add(args));
}

void Recorder::failed(int error) {
  mount_is_gone_ = mount_is_gone_ || error == ENOTCONN || error == ECONNABORTED;
  const char* name = ::strerrorname_np(error);
  write_line(says_nothing(error) ? "unknown" : "fail",
             Members().add("error", std::string_view(name ? name : "?")));
}

bool Recorder::ended(long result) {
  if (result < 0)
    failed(errno);
  else
    ok();
  return result >= 0;
}

}  // namespace etcfs::history_check
