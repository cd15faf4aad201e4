#include "tests/fuzz/fuzzer.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>

namespace etcfs::fuzz {
namespace {

constexpr uint64_t kLongest = 4 << 20;
constexpr size_t kRemembered = 60;
constexpr uint64_t kFar[] = {0, 0, 0, (1 << 30) - 5000, (4ull << 30) - 4096, (1ull << 40) + 1};
constexpr uint64_t kReach[] = {5000, 5000, 70'000, 300'000, 3 << 20};

}  // namespace

int64_t now_ns() {
  return std::chrono::nanoseconds(std::chrono::system_clock::now().time_since_epoch()).count();
}

const std::vector<Fuzzer::Kind> Fuzzer::kKindsOfOperations = {
    {"read", 30, &Fuzzer::read},
    {"write", 30, &Fuzzer::write},
    {"append", 8, &Fuzzer::append},
    {"truncate", 10, &Fuzzer::truncate},
    {"fallocate", 10, &Fuzzer::allocate},
    {"seek", 5, &Fuzzer::seek},
    {"map", 3, &Fuzzer::map},
    {"load", 12, &Fuzzer::load},
    {"store", 12, &Fuzzer::store},
    {"store behind", 5, &Fuzzer::store_behind},
    {"sync", 4, &Fuzzer::sync},
    {"advise", 3, &Fuzzer::advise},
    {"copy_file_range", 4, &Fuzzer::copy},
    {"sendfile", 4, &Fuzzer::send},
    {"read all", 2, &Fuzzer::read_all},
    {"open", 5, &Fuzzer::open},
    {"open O_TRUNC", 2, &Fuzzer::truncating_open},
    {"close", 6, &Fuzzer::close},
    {"stat", 10, &Fuzzer::stat},
    {"rename", 4, &Fuzzer::rename},
    {"link", 2, &Fuzzer::link},
    {"unlink", 2, &Fuzzer::unlink},
};

const char* Fuzzer::name_of(int kind) {
  int n = static_cast<int>(kKindsOfOperations.size());
  return kind < n        ? kKindsOfOperations[kind].name
         : kind == n     ? "create"
         : kind == n + 1 ? "regions"
                         : nullptr;
}

Fuzzer::Fuzzer(Options options, Progress& progress, Regions* regions)
    : options_(std::move(options)),
      progress_(progress),
      regions_(regions),
      random_(options_.seed * 1000 + options_.process),
      files_(options_.files),
      buffer_(kLongest),
      aligned_(static_cast<char*>(std::aligned_alloc(Content::kPage, kLongest))) {
  std::vector<int> weights;
  for (const Kind& kind : kKindsOfOperations) {
    const auto& without = options_.without;
    bool left_out = std::find(without.begin(), without.end(), kind.name) != without.end();
    weights.push_back(left_out ? 0 : kind.weight);
  }
  choice_ = std::discrete_distribution<size_t>(weights.begin(), weights.end());
}

void Fuzzer::step() {
  // Numbers of operations are unique among the processes.
  operation_ = static_cast<uint64_t>(options_.process) << 40 | ++progress_.operations;
  size_t kinds = kKindsOfOperations.size(), kind = kinds;
  std::unique_ptr<File>& slot = files_[below(files_.size())];
  progress_.since_ns = now_ns();
  if (regions_ != nullptr && one_in(5)) {
    kind = kinds + 1;
    std::snprintf(progress_.doing, sizeof progress_.doing, "an operation on a region");
    if (std::string wrong = regions_->step(random_, operation_); !wrong.empty()) {
      fmt::print(stderr, "seed {}, process {}: {}\n", options_.seed, options_.process, wrong);
      std::_Exit(1);
    }
  } else if (slot == nullptr) {
    options_.only_file.empty() ? create(slot) : adopt(slot);
  } else {
    kind = choice_(random_);
    (this->*kKindsOfOperations[kind].run)(*slot);
    if (slot->names.empty() && slot->open.empty() && slot->maps.empty()) {
      slot.reset();
    }
  }
  if (int64_t took = now_ns() - progress_.since_ns; took > progress_.longest_ns) {
    progress_.longest_ns = took;
    std::memcpy(progress_.longest, progress_.doing, sizeof progress_.longest);
  }
  progress_.since_ns = 0;
  ++progress_.counts[kind];
}

void Fuzzer::create(std::unique_ptr<File>& slot) {
  slot = std::make_unique<File>();
  File& f = *slot;
  f.id = operation_;
  f.reach = kReach[below(std::size(kReach))];
  f.far = kFar[below(std::size(kFar))];
  f.names = {new_name()};
  int mount = some_mount();
  note(f, "create {} through {}, reach {}, far {}", f.names[0], mount, f.reach, f.far);
  int flags = O_RDWR | O_CREAT | O_EXCL;
  f.open.push_back({::open(path(mount, f.names[0]).c_str(), flags, 0644), mount, flags});
  expect(f, f.open.back().fd >= 0, "open");
}

void Fuzzer::adopt(std::unique_ptr<File>& slot) {
  slot = std::make_unique<File>();
  File& f = *slot;
  f.names = {options_.only_file};
  const int fd = open_new(f, O_RDWR).fd;
  const ssize_t size = pread(fd, aligned_, kLongest, 0);
  expect(f, size > 0 && size < ssize_t{kLongest} && size % Content::kPage == 0,
         "the file must have whole pages, and less than 4 MiB");
  f.reach = f.bound = size;
  f.content.write(0, {aligned_, f.bound});
}

std::string Fuzzer::new_name() {
  return fmt::format("d{}/p{}-{}", below(3), options_.process, ++names_);
}

uint64_t Fuzzer::unbounded_offset(const File& f) {
  static constexpr uint64_t kEdges[] = {512, 4096, 4096, 4096, 128 << 10, 1 << 20};
  uint64_t size = f.content.size(), base = f.far != 0 && one_in(3) ? f.far : 0;
  switch (below(8)) {
    case 0:
      return size;
    case 1:
      return size - std::min(size, below(5000));
    case 2:
      return size + below(5000);
    case 3:
      return base + below(f.reach);
    default: {
      uint64_t edge = kEdges[below(std::size(kEdges))];
      uint64_t at = base / edge * edge + edge * below(f.reach / edge + 1) + below(3);
      return at == 0 ? 0 : at - 1;
    }
  }
}

uint64_t Fuzzer::some_length(const File& f) {
  static constexpr uint64_t kEdges[] = {512, 4096, 4096, 4096, 4096, 128 << 10, 1 << 20};
  uint64_t length = 1 + below(one_in(2) ? 20 : 10'000);
  if (!one_in(3)) {
    length = kEdges[below(std::size(kEdges))] * (1 + below(3)) + below(3) - 1;
  }
  return std::min(length, std::max(f.reach, uint64_t{1}));
}

std::span<char> Fuzzer::new_bytes(uint64_t at, uint64_t length) {
  std::span<char> bytes{aligned_, length};
  fill(operation_, at, bytes);
  return bytes;
}

void Fuzzer::begin(File& f, std::string what) {
  f.history.push_back(fmt::format("#{} {}", operation_ & 0xffffffffff, what));
  if (f.history.size() > kRemembered) {
    f.history.pop_front();
  }
  std::snprintf(progress_.doing, sizeof progress_.doing, "%s", f.history.back().c_str());
  errno = 0;
}

void Fuzzer::expect(File& f, bool holds, const std::string& what) {
  if (!holds) {
    fail(f, fmt::format("{} ({})", what, strerror(errno)));
  }
}

void Fuzzer::fail(File& f, const std::string& what) {
  std::string text = fmt::format(
      "\nseed {}, process {}, operation #{}: file {} (inode {}), size {}\n", options_.seed,
      options_.process, operation_ & 0xffffffffff, f.id & 0xffffffffff, f.ino, f.content.size());
  for (const std::string& line : f.history) {
    text += "  " + line + "\n";
  }
  text += "names:";
  for (const std::string& name : f.names) {
    text += " " + name;
  }
  text += "\nopen:";
  for (const Descriptor& d : f.open) {
    text += fmt::format(" {}({}, flags {:o})", d.fd, d.mount, d.flags);
  }
  fmt::print(stderr, "{}\nWRONG: {}\n", text, what);
  std::fflush(stderr);
  std::_Exit(1);
}

std::string Fuzzer::who_wrote(uint64_t at, std::span<const char> seen) const {
  if (std::all_of(seen.begin(), seen.end(), [](char c) { return c == 0; })) {
    return "zeros";
  }
  char cell[8];
  for (uint64_t n = operation_ & 0xffffffffff; n > 0; --n) {
    for (uint64_t process = 0; process < 16; ++process) {
      fill(process << 40 | n, at, {cell, seen.size()});
      if (std::equal(seen.begin(), seen.end(), cell)) {
        return fmt::format("written by #{} of process {}", n, process);
      }
    }
  }
  return "written by nobody at this offset";
}

std::string Fuzzer::look_again(File& f, uint64_t at) {
  std::string text;
  auto look = [&](int fd, const std::string& how) {
    char seen[8];
    ssize_t n = pread(fd, seen, 8, at / 8 * 8);
    text +=
        fmt::format("\n  {}: {}", how,
                    n <= 0 ? fmt::format("{} bytes", n) : who_wrote(at / 8 * 8, {seen, size_t(n)}));
  };
  for (const Descriptor& d : f.open) {
    if ((d.flags & (O_DIRECT | O_ACCMODE)) == O_RDWR ||
        (d.flags & (O_DIRECT | O_ACCMODE)) == O_RDONLY) {
      look(d.fd, fmt::format("again through {}, descriptor {}", d.mount, d.fd));
    }
  }
  for (size_t m = 0; m < options_.tops.size() && !f.names.empty(); ++m) {
    int fd = ::open(path(static_cast<int>(m), f.names[0]).c_str(), O_RDONLY);
    look(fd, fmt::format("again through {}, opened now", m));
    ::close(fd);
  }
  return text;
}

void Fuzzer::compare(File& f, uint64_t at, std::span<const char> seen, const std::string& how) {
  auto wrong = f.content.difference(at, seen);
  if (!wrong) {
    return;
  }
  uint64_t cell = std::max(at, *wrong / 8 * 8),
           end = std::min(at + seen.size(), *wrong / 8 * 8 + 8);
  std::vector<char> want(end - cell);
  f.content.read(cell, want);
  uint64_t last = *wrong;  // the last byte that differs
  std::vector<char> all(seen.size());
  f.content.read(at, all);
  for (uint64_t i = *wrong - at; i < seen.size(); ++i) {
    last = seen[i] != all[i] ? at + i : last;
  }
  fail(f, fmt::format("{}: bytes {} to {} ({:#x}): the first is {:02x}, not {:02x}\n  expected: "
                      "{}\n  seen: {}{}",
                      how, *wrong, last, *wrong, static_cast<uint8_t>(seen[*wrong - at]),
                      static_cast<uint8_t>(all[*wrong - at]), who_wrote(cell, want),
                      who_wrote(cell, seen.subspan(cell - at, end - cell)), look_again(f, *wrong)));
}

void Fuzzer::compare_range(File& f, int fd, uint64_t from, uint64_t to, const std::string& how) {
  for (uint64_t at = from; at < to;) {
    uint64_t length = std::min<uint64_t>(to - at, 1 << 20),
             left = f.content.size() - std::min(f.content.size(), at);
    ssize_t n = pread(fd, buffer_.data(), length, at);
    expect(f, n == static_cast<ssize_t>(std::min(length, left)),
           fmt::format("{}: read of {} at {} gives {}, size {}", how, length, at, n,
                       f.content.size()));
    compare(f, at, {buffer_.data(), static_cast<size_t>(n)}, how);
    at += length;
  }
}

// Everything where there is data, and what is around it.
void Fuzzer::compare_file(File& f, int fd, const std::string& how) {
  constexpr uint64_t kPage = Content::kPage;
  uint64_t size = f.content.size(), done = std::min<uint64_t>(size, 1 << 20);
  compare_range(f, fd, 0, done, how);
  uint64_t from = done, to = done;  // a run of pages
  for (const auto& [page, _] : f.content.pages()) {
    uint64_t begin = std::max(done, page == 0 ? 0 : (page - 1) * kPage), end = (page + 2) * kPage;
    if (begin > to) {
      compare_range(f, fd, from, to, how);
      from = begin;
    }
    to = std::max(to, end);
  }
  compare_range(f, fd, from, to, how);
  compare_range(f, fd, std::max(to, size - std::min(size, kPage)), size + 1, how);
}

void Fuzzer::check_all() {
  for (auto& f : files_) {
    for (size_t m = 0; f != nullptr && m < options_.tops.size(); ++m) {
      if (f->names.empty()) {
        continue;
      }
      note(*f, "check through {}", m);
      progress_.since_ns = now_ns();
      int fd = ::open(path(static_cast<int>(m), f->names.back()).c_str(), O_RDONLY);
      expect(*f, fd >= 0, "open");
      struct stat st;
      expect(*f, fstat(fd, &st) == 0, "fstat");
      check_stat(*f, st, fmt::format("in the end through {}", m));
      compare_file(*f, fd, fmt::format("in the end through {}", m));
      ::close(fd);
      progress_.since_ns = 0;
    }
  }
}

void Fuzzer::close_all() {
  for (auto& f : files_) {
    while (f != nullptr && !f->maps.empty()) {
      unmap(*f, 0);
    }
    while (f != nullptr && !f->open.empty()) {
      expect(*f, ::close(f->open.back().fd) == 0, "close");
      f->open.pop_back();
    }
    if (f != nullptr && f->names.empty()) {
      f.reset();
    }
  }
}

}  // namespace etcfs::fuzz
