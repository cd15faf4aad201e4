// One process that does random operations on files of its own, through several mounts of one
// filesystem in turn, and compares all it sees with what it has in memory. The same seed makes the
// same choices.
#pragma once

#include <fmt/format.h>
#include <sys/stat.h>

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <deque>
#include <memory>
#include <random>
#include <string>
#include <vector>

#include "tests/fuzz/content.h"
#include "tests/fuzz/regions.h"

namespace etcfs::fuzz {

constexpr int kKinds = 40;  // of operations, at most

// What a process tells its parent; in memory that both see.
struct Progress {
  std::atomic<uint64_t> operations;
  std::atomic<int64_t> since_ns;  // of the operation under way; 0: none
  std::atomic<int64_t> longest_ns;
  char doing[200], longest[200];
  uint64_t counts[kKinds];
};

struct Options {
  std::vector<std::string> tops;  // the same directory through each mount
  uint64_t seed = 0;
  int process = 0;
  int files = 24;
  bool drop_caches = false;          // now and then, of the mounts whose roots hold the tops
  std::vector<std::string> without;  // kinds of operations that are left out
  std::string only_file;             // replaces the process's own files, and never grows
};

int64_t now_ns();

class Fuzzer {
 public:
  Fuzzer(Options options, Progress& progress, Regions* regions);

  void step();
  void check_all();  // every file through every mount
  void close_all();  // descriptors and mappings; files without a name end

  static const char* name_of(int kind);

 private:
  struct Descriptor {
    int fd, mount, flags;
  };
  struct Mapping {
    char* at;
    uint64_t offset, length;
    int fd, mount;
  };
  struct File {
    uint64_t id;
    Content content;
    uint64_t reach;  // most offsets are below
    uint64_t far;    // some begin here
    uint64_t bound = UINT64_MAX;  // no byte is at or beyond it; a multiple of the page size
    uint64_t ino = 0;
    int64_t modified_ns = 0;  // its mtime is not before
    std::vector<std::string> names;
    std::vector<Descriptor> open;
    std::vector<Mapping> maps;
    std::deque<std::string> history;
  };
  struct Kind {
    const char* name;
    int weight;
    void (Fuzzer::*run)(File&);
  };
  static const std::vector<Kind> kKindsOfOperations;

  // file_ops.cc
  void read(File& f);
  void write(File& f);
  void append(File& f);
  void truncate(File& f);
  void allocate(File& f);
  void seek(File& f);
  void map(File& f);
  void load(File& f);
  void store(File& f);
  void store_behind(File& f);
  void sync(File& f);
  void advise(File& f);
  void copy(File& f);
  void send(File& f);
  void read_all(File& f);
  // name_ops.cc
  void open(File& f);
  void truncating_open(File& f);
  void close(File& f);
  void stat(File& f);
  void rename(File& f);
  void link(File& f);
  void unlink(File& f);

  void create(std::unique_ptr<File>& slot);
  void adopt(std::unique_ptr<File>& slot);
  Descriptor& descriptor(File& f, bool writes);  // opens one where none fits
  Descriptor& open_new(File& f, int flags);
  void unmap(File& f, size_t i);
  void check_stat(File& f, const struct stat& st, const std::string& how);
  void compare(File& f, uint64_t at, std::span<const char> seen, const std::string& how);
  void compare_file(File& f, int fd, const std::string& how);
  void compare_range(File& f, int fd, uint64_t from, uint64_t to, const std::string& how);
  void written(File& f, uint64_t at, std::span<const char> bytes, int64_t begun);
  std::span<char> new_bytes(uint64_t at, uint64_t length);
  void transfer(File& f, bool in_kernel);

  uint64_t below(uint64_t n) { return n == 0 ? 0 : random_() % n; }
  bool one_in(uint64_t n) { return below(n) == 0; }
  int some_mount() { return static_cast<int>(below(options_.tops.size())); }
  uint64_t some_offset(const File& f) { return unbounded_offset(f) % f.bound; }
  static uint64_t clip(const File& f, uint64_t at, uint64_t length) {
    return std::min(length, f.bound - at);
  }
  uint64_t unbounded_offset(const File& f);
  uint64_t some_length(const File& f);
  std::string path(int mount, const std::string& name) const {
    return options_.tops[mount] + "/" + name;
  }
  std::string new_name();

  // What is about to be done; stands in the file's history and in the parent's sight.
  template <typename... Args>
  void note(File& f, fmt::format_string<Args...> format, Args&&... args) {
    begin(f, fmt::format(format, std::forward<Args>(args)...));
  }
  void begin(File& f, std::string what);
  void expect(File& f, bool holds, const std::string& what);  // errno is told
  [[noreturn]] void fail(File& f, const std::string& what);
  std::string who_wrote(uint64_t at, std::span<const char> seen) const;
  std::string look_again(File& f, uint64_t at);

  const Options options_;
  Progress& progress_;
  Regions* regions_;
  std::mt19937_64 random_;
  std::discrete_distribution<size_t> choice_;  // of a kind of operation
  uint64_t operation_ = 0, names_ = 0;
  uint64_t no_allocate_ = 0;  // modes of fallocate that are not supported
  std::vector<std::unique_ptr<File>> files_;
  std::vector<char> buffer_;
  char* aligned_;
};

}  // namespace etcfs::fuzz
