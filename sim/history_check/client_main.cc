// etcfs_history_client: random operations on a directory of a mount, recorded as a history.
#include <fcntl.h>
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <cerrno>
#include <chrono>
#include <cstring>

#include "sim/history_check/client.h"

namespace {

using etcfs::history_check::Client;
using etcfs::history_check::ClientOptions;

constexpr int kCannotBegin = 1, kMountIsGone = 3;

int run_process(const ClientOptions& options, double seconds, std::size_t operations) {
  Client client(options);
  if (!client.prepare()) {
    std::fprintf(stderr, "%s: %s\n", options.dir.c_str(), std::strerror(errno));
    return kCannotBegin;
  }
  using Clock = std::chrono::steady_clock;
  const auto end = Clock::now() + std::chrono::duration<double>(seconds);
  while (!client.recorder().mount_is_gone() &&
         (operations == 0 || client.recorder().calls() < operations) &&
         (seconds == 0 || Clock::now() < end))
    client.step();
  client.finish();
  return client.recorder().mount_is_gone() ? kMountIsGone : 0;
}

}  // namespace

int main(int argc, char** argv) {
  CLI::App app{
      "Does random operations on a directory of a mount and records them as a history "
      "(docs/architecture/history.md). Exit status 0; 1: it cannot begin; 2: bad usage; 3: the "
      "mount "
      "went away."};
  ClientOptions options;
  options.classes = {"names", "bytes", "sizes", "append"};
  std::string out;
  std::int64_t processes = 4;
  double seconds = 0;
  std::size_t operations = 0;
  app.add_option("--dir", options.dir, "directory on the mount, shared by all clients")->required();
  app.add_option("--node", options.node, "name of this node in the history")->required();
  app.add_option("--out", out, "file that the history is appended to")->required();
  app.add_option("--processes", processes, "how many")->check(CLI::Range(1, 100));
  app.add_option("--first-process", options.process,
                 "number of the first; unique in the whole history")
      ->check(CLI::Range(0, 900));
  app.add_option("--all-processes", options.all_processes,
                 "wait until so many have opened the files, with numbers from 0 on")
      ->check(CLI::Range(0, 1000));
  app.add_option("--seed", options.seed, "of the random choices")->required();
  app.add_option("--seconds", seconds, "end after this time")->check(CLI::NonNegativeNumber);
  app.add_option("--ops", operations, "end each process after this many operations, about");
  app.add_option("--classes", options.classes, "what to do: names, bytes, sizes, append, lock")
      ->delimiter(',')
      ->check(CLI::IsMember({"names", "bytes", "sizes", "append", "lock"}));
  app.add_flag("--even-records", options.even_records,
               "append records that no page boundary cuts, as a local filesystem needs it");
  try {
    app.parse(argc, argv);
    if (seconds == 0 && operations == 0)
      throw CLI::ValidationError("--seconds or --ops", "must be given");
  } catch (const CLI::ParseError& e) {
    return app.exit(e) == 0 ? 0 : 2;
  }
  options.out = ::open(out.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
  if (options.out < 0) {
    std::fprintf(stderr, "%s: %s\n", out.c_str(), std::strerror(errno));
    return kCannotBegin;
  }
  std::fprintf(stderr, "seed %llu\n", static_cast<unsigned long long>(options.seed));
  std::vector<pid_t> children;
  for (std::int64_t i = 0; i < processes; i++, options.process++, options.seed++) {
    const pid_t child = ::fork();
    if (child == 0) return run_process(options, seconds, operations);
    if (child > 0) children.push_back(child);
  }
  int status = static_cast<std::int64_t>(children.size()) == processes ? 0 : kCannotBegin;
  for (const pid_t child : children) {
    int how = 0;
    if (::waitpid(child, &how, 0) == child)
      status = std::max(status, WIFEXITED(how) ? WEXITSTATUS(how) : kCannotBegin);
  }
  return status;
}
