#include "ctl/process/programs.h"

#include <fmt/format.h>
#include <spawn.h>
#include <sys/mman.h>
#include <sys/wait.h>

#include <array>
#include <csignal>
#include <filesystem>

#include "base/text.h"
#include "base/write_all.h"
#include "rt/rt.h"

namespace etcfs::ctl {
namespace {

constexpr Nanos kChildPoll = 4ms, kRepeatPause = 250ms;
constexpr Nanos kCleanUpTime = 30s;  // etcfsctl qualify restores the disk before it ends

void end_child(pid_t child) {
  ::kill(child, SIGTERM);
  for (const Time end = rt::now() + kCleanUpTime; rt::now() < end; rt::sleep_for(kChildPoll))
    if (::waitpid(child, nullptr, WNOHANG) != 0) return;
  ::kill(child, SIGKILL);
}

}  // namespace

std::string own_program() {
  std::error_code ignored;
  return std::filesystem::read_symlink("/proc/self/exe", ignored);
}

Result<pid_t> spawn(Arguments arguments, int input, int output, int errors) {
  std::vector<char*> words;
  words.reserve(arguments.size() + 1);
  for (std::string& argument : arguments) words.push_back(argument.data());
  words.push_back(nullptr);

  posix_spawn_file_actions_t actions;
  ::posix_spawn_file_actions_init(&actions);
  ::posix_spawn_file_actions_adddup2(&actions, input, STDIN_FILENO);
  ::posix_spawn_file_actions_adddup2(&actions, output, STDOUT_FILENO);
  ::posix_spawn_file_actions_adddup2(&actions, errors, STDERR_FILENO);
  // This process ignores these signals, but the programs of a pipeline rely on them.
  sigset_t defaults;
  ::sigemptyset(&defaults);
  for (const int number : {SIGPIPE, SIGXFSZ}) ::sigaddset(&defaults, number);
  posix_spawnattr_t attributes;
  ::posix_spawnattr_init(&attributes);
  ::posix_spawnattr_setsigdefault(&attributes, &defaults);
  ::posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGDEF);
  pid_t child = 0;
  const int error = ::posix_spawnp(&child, words[0], &actions, &attributes, words.data(), environ);
  ::posix_spawnattr_destroy(&attributes);
  ::posix_spawn_file_actions_destroy(&actions);
  if (error == 0) return child;
  errno = error;
  return system_failure("cannot run " + arguments[0]);
}

Result<block::Fd> memory_file(std::string_view contents) {
  block::Fd file(::memfd_create("etcfsctl", MFD_CLOEXEC));
  if (file.get() < 0 || !write_all(file.get(), contents) || ::lseek(file.get(), 0, SEEK_SET) != 0)
    return system_failure("cannot create a file in memory");
  return file;
}

std::string contents_of(const block::Fd& memory) {
  std::string text;
  std::array<char, 16 * kKiB> buffer{};
  for (ssize_t got = 0; (got = ::pread(memory.get(), buffer.data(), buffer.size(),
                                       static_cast<off_t>(text.size()))) > 0;)
    text.append(buffer.data(), static_cast<std::size_t>(got));
  return text;
}

std::string last_line(std::string_view text) {
  text = trimmed(text);
  return std::string(text.substr(text.rfind('\n') + 1));
}

Result<Finished> Programs::attempt(const Arguments& arguments, Nanos limit,
                                   std::string_view input) const {
  ETCFS_CHECK(pause(0ms));
  ETCFS_TRY(const block::Fd in, memory_file(input));
  ETCFS_TRY(const block::Fd out, memory_file());
  ETCFS_TRY(const block::Fd errors, memory_file());
  ETCFS_TRY(const pid_t child, spawn(arguments, in.get(), out.get(), errors.get()));
  int status = 0;
  pid_t ended = 0;
  for (const Time end = rt::now() + limit; (ended = ::waitpid(child, &status, WNOHANG)) == 0;) {
    Result<void> waited = pause(kChildPoll);
    if (waited && rt::now() > end)
      waited = Err(Reason::kTimeout,
                   fmt::format("{} has not ended within {} s", arguments[0], limit / 1s));
    if (waited) continue;
    end_child(child);
    return waited.failure();
  }
  if (ended < 0) return system_failure("cannot wait for " + arguments[0]);
  return Finished{WIFSIGNALED(status) ? 128 + WTERMSIG(status) : WEXITSTATUS(status),
                  contents_of(out), contents_of(errors)};
}

Result<std::string> Programs::run(const Arguments& arguments, Nanos limit,
                                  std::string_view input) const {
  ETCFS_TRY(const Finished done, attempt(arguments, limit, input));
  if (done.status == 0) return done.output;
  const std::string said = last_line(done.errors);
  return Err(Reason::kIo, said.empty()
                              ? fmt::format("{} exited with status {}", arguments[0], done.status)
                              : said);
}

Result<void> Programs::pause(Nanos time) const {
  pollfd requester{requester_, POLLRDHUP, 0};
  if (::poll(&requester, 1, static_cast<int>(time / 1ms)) > 0) return Reason::kInterrupted;
  return {};
}

Result<void> Programs::repeat(Nanos limit, const std::function<Result<void>()>& task) const {
  for (const Time end = rt::now() + limit;;) {
    Result<void> done = task();
    if (done || done.error() == Reason::kInvalid || rt::now() >= end) return done;
    ETCFS_CHECK(pause(kRepeatPause));
  }
}

}  // namespace etcfs::ctl
