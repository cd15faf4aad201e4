#include "ctl/process/piped_child.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/wait.h>

#include <array>
#include <csignal>

#include "ctl/process/programs.h"
#include "rt/rt.h"

namespace etcfs::ctl {
namespace {

constexpr int kChildPipeBytes = 1 << 20;
constexpr Nanos kExitTime = 10s, kExitPoll = 2ms;

// The end to read from comes first.
Result<std::array<block::Fd, 2>> make_pipe() {
  std::array<int, 2> ends{};
  if (::pipe2(ends.data(), O_CLOEXEC) != 0) return system_failure("cannot create a pipe");
  ::fcntl(ends[0], F_SETPIPE_SZ, kChildPipeBytes);
  return std::array{block::Fd(ends[0]), block::Fd(ends[1])};
}

}  // namespace

Result<void> PipedChild::start(std::vector<std::string> arguments, int errors) {
  ETCFS_TRY(auto down, make_pipe());
  ETCFS_TRY(auto up, make_pipe());
  ETCFS_TRY(child_, spawn(std::move(arguments), down[0].get(), up[1].get(), errors));
  output_ = std::move(down[1]);
  input_ = std::move(up[0]);
  ::fcntl(output_.get(), F_SETFL, O_NONBLOCK);
  return {};
}

std::string PipedChild::close() {
  output_ = block::Fd();
  input_ = block::Fd();
  const pid_t child = std::exchange(child_, 0);
  if (child == 0) return {};
  int status = 0;
  for (const Time deadline = rt::now() + kExitTime; ::waitpid(child, &status, WNOHANG) == 0;
       rt::sleep_for(kExitPoll))
    if (rt::now() > deadline) {
      ::kill(child, SIGKILL);
      return "did not end";
    }
  if (WIFSIGNALED(status)) return fmt::format("was killed by signal {}", WTERMSIG(status));
  return WEXITSTATUS(status) == 0 ? "" : fmt::format("exited with status {}", WEXITSTATUS(status));
}

std::string PipedChild::read_to_end() {
  output_ = block::Fd();
  std::string text;
  std::array<char, 16 * kKiB> buffer{};
  for (ssize_t got = 0; (got = ::read(input_.get(), buffer.data(), buffer.size())) != 0;)
    if (got > 0)
      text.append(buffer.data(), static_cast<std::size_t>(got));
    else if (errno != EINTR)
      break;
  input_ = block::Fd();
  while (::waitpid(child_, nullptr, 0) < 0 && errno == EINTR) continue;
  child_ = 0;
  return text;
}

}  // namespace etcfs::ctl
