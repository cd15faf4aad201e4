// Random operations on files, through one or more mounts of the same filesystem, against a model in
// memory. Exit status 1: something was not as it must be; stderr says what, with the file's last
// operations.
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <csignal>
#include <cstdlib>
#include <filesystem>
#include <random>

#include "tests/fuzz/fuzzer.h"

namespace etcfs::fuzz {
namespace {

constexpr int64_t kStuckNs = 60'000'000'000;

struct Arguments {
  std::vector<std::string> mounts;
  uint64_t seed = std::random_device{}();
  uint64_t operations = 0;  // of each process; 0: no limit
  double seconds = 10;
  int processes = 1, files = 24;
  bool drop_caches = false;
  std::vector<std::string> without;
  std::string only_file;
  std::string remount;  // a command that leaves no cache; afterwards all files are looked at again
};

// What all processes see.
struct Shared {
  Progress progress[16];
  std::atomic<int> closed;  // processes that have closed everything
  std::atomic<bool> remounted;
  char regions[Regions::kCount * Regions::kLength];
};

[[noreturn]] void work(const Arguments& a, const std::vector<std::string>& tops, int process,
                       Shared& shared) {
  prctl(PR_SET_PDEATHSIG, SIGKILL);
  Regions regions(shared.regions);
  if (a.processes > 1) {
    regions.open(tops);
  }
  Progress& progress = shared.progress[process];
  Fuzzer fuzzer({tops, a.seed, process, a.files, a.drop_caches, a.without, a.only_file}, progress,
                a.processes > 1 ? &regions : nullptr);
  int64_t end = now_ns() + static_cast<int64_t>(a.seconds * 1e9);
  while (now_ns() < end && (a.operations == 0 || progress.operations < a.operations)) {
    fuzzer.step();
  }
  fuzzer.check_all();
  fuzzer.close_all();
  regions.close();
  ++shared.closed;
  while (!shared.remounted) {
    usleep(10'000);
  }
  fuzzer.check_all();
  std::_Exit(0);
}

// Waits until `done`; false: a process has failed or hangs.
template <typename Done>
bool watch(const Arguments& a, Shared& shared, int& running, Done done) {
  while (!done()) {
    int status = 0;
    while (waitpid(-1, &status, WNOHANG) > 0) {
      --running;
      if (status != 0) {
        fmt::print(stderr, "a process has ended with status {:#x}\n", status);
        return false;
      }
    }
    for (int i = 0; i < a.processes; ++i) {
      Progress& p = shared.progress[i];
      int64_t since = p.since_ns;
      if (since != 0 && now_ns() - since > kStuckNs) {
        fmt::print(stderr, "seed {}: process {} hangs for {} s in: {}\n", a.seed, i,
                   kStuckNs / 1'000'000'000, p.doing);
        return false;
      }
    }
    usleep(20'000);
  }
  return true;
}

void report(const Arguments& a, const Shared& shared) {
  uint64_t all = 0;
  const Progress* longest = &shared.progress[0];
  std::string kinds;
  for (const Progress& p : shared.progress) {
    all += p.operations;
    longest = p.longest_ns > longest->longest_ns ? &p : longest;
  }
  for (int kind = 0; Fuzzer::name_of(kind) != nullptr; ++kind) {
    uint64_t n = 0;
    for (const Progress& p : shared.progress) {
      n += p.counts[kind];
    }
    kinds += fmt::format("{}{} {}", kind == 0 ? "" : ", ", Fuzzer::name_of(kind), n);
  }
  fmt::print(stderr, "seed {}: {} operations ({}), the longest {} ms: {}\n", a.seed, all, kinds,
             longest->longest_ns / 1'000'000, longest->longest);
}

int run(const Arguments& a) {
  const bool own_files = a.only_file.empty();
  fmt::print(stderr, "seed {}\n", a.seed);
  std::vector<std::string> tops;
  for (const std::string& mount : a.mounts) {
    tops.push_back(own_files ? fmt::format("{}/fuzz-{}-{}", mount, a.seed, getpid()) : mount);
  }
  void* memory =
      mmap(nullptr, sizeof(Shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  Shared& shared = *new (memory) Shared;
  if (own_files) {
    for (const char* dir : {"", "/d0", "/d1", "/d2"}) {
      std::filesystem::create_directory(tops[0] + dir);
    }
    Regions(shared.regions).create(tops[0]);
  }
  for (int i = 0; i < a.processes; ++i) {
    if (fork() == 0) {
      work(a, tops, i, shared);
    }
  }
  int running = a.processes;
  bool good = watch(a, shared, running, [&] { return shared.closed == a.processes; });
  report(a, shared);
  if (good && !a.remount.empty() && std::system(a.remount.c_str()) != 0) {
    fmt::print(stderr, "{} has failed\n", a.remount);
    good = false;
  }
  shared.remounted = true;
  good = good && watch(a, shared, running, [&] { return running == 0; });
  if (good && own_files) {
    std::filesystem::remove_all(tops[0]);
  }
  return good ? 0 : 1;
}

}  // namespace
}  // namespace etcfs::fuzz

int main(int argc, char** argv) {
  etcfs::fuzz::Arguments a;
  CLI::App app("Random operations on files against a model in memory");
  app.add_option("mounts", a.mounts, "Mounts of one filesystem")->required();
  app.add_option("--seed", a.seed);
  app.add_option("--operations", a.operations, "Of each process; 0: no limit");
  app.add_option("--seconds", a.seconds);
  app.add_option("--processes", a.processes)->check(CLI::Range(1, 16));
  app.add_option("--files", a.files, "Of each process");
  app.add_flag("--drop-caches", a.drop_caches, "Of the mounts, now and then");
  app.add_option("--without", a.without, "Kinds of operations to leave out")->delimiter(',');
  app.add_option("--remount", a.remount,
                 "Command that mounts all again; all is compared once more");
  app.add_option("--only-file", a.only_file, "Work on this existing file, within its present size")
      ->excludes("--processes", "--files");
  CLI11_PARSE(app, argc, argv);
  if (!a.only_file.empty()) {
    a.files = 1;
    a.without.insert(a.without.end(), {"rename", "link", "unlink"});
  }
  return etcfs::fuzz::run(a);
}
