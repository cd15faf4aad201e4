// Operations on the bytes of a file.
#include <fcntl.h>
#include <linux/falloc.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/sendfile.h>
#include <sys/uio.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <csetjmp>
#include <csignal>
#include <cstring>

#include "tests/fuzz/fuzzer.h"

namespace etcfs::fuzz {
namespace {

constexpr uint64_t kPage = Content::kPage;
constexpr int64_t kTick = 100'000'000;  // by so much the kernel's coarse clock may be behind

sigjmp_buf bus_error;

// Copies to or from a mapping; false: SIGBUS.
bool copy_mapped(char* to, const char* from, size_t length) {
  struct sigaction action {
  }, before;
  action.sa_handler = [](int) { siglongjmp(bus_error, 1); };
  sigaction(SIGBUS, &action, &before);
  bool ok = sigsetjmp(bus_error, 1) == 0;
  if (ok) {
    std::memcpy(to, from, length);
  }
  sigaction(SIGBUS, &before, nullptr);
  return ok;
}

}  // namespace

Fuzzer::Descriptor& Fuzzer::descriptor(File& f, bool writes) {
  std::vector<size_t> fit;
  for (size_t i = 0; i < f.open.size(); ++i) {
    int flags = f.open[i].flags;
    if (!writes || ((flags & O_ACCMODE) == O_RDWR && (flags & O_APPEND) == 0)) {
      fit.push_back(i);
    }
  }
  return fit.empty() ? open_new(f, O_RDWR) : f.open[fit[below(fit.size())]];
}

void Fuzzer::read(File& f) {
  Descriptor& d = descriptor(f, false);
  uint64_t at = some_offset(f), length = some_length(f);
  if (d.flags & O_DIRECT) {
    at = at / kPage * kPage;
    length = (length + kPage - 1) / kPage * kPage;
  }
  bool vector = one_in(4) && (d.flags & O_DIRECT) == 0;
  note(f, "{} {} of {}: {}+{}", vector ? "preadv" : "pread", d.fd, d.mount, at, length);
  size_t cut = below(length);
  iovec parts[] = {{aligned_, cut}, {aligned_ + cut, length - cut}};
  ssize_t n = vector ? preadv(d.fd, parts, 2, at) : pread(d.fd, aligned_, length, at);
  uint64_t size = f.content.size(), want = std::min(length, size - std::min(at, size));
  expect(f, n == static_cast<ssize_t>(want), fmt::format("read gives {}, not {}", n, want));
  compare(f, at, {aligned_, want}, "read");
}

void Fuzzer::written(File& f, uint64_t at, std::span<const char> bytes, int64_t begun) {
  f.content.write(at, bytes);
  f.modified_ns = std::max(f.modified_ns, begun - kTick);
}

void Fuzzer::write(File& f) {
  Descriptor& d = descriptor(f, true);
  uint64_t at = some_offset(f), length = some_length(f);
  if (d.flags & O_DIRECT) {
    at = at / kPage * kPage;
    length = (length + kPage - 1) / kPage * kPage;
  }
  length = clip(f, at, length);
  bool vector = one_in(4) && (d.flags & O_DIRECT) == 0;
  note(f, "{} {} of {}: {}+{}", vector ? "pwritev" : "pwrite", d.fd, d.mount, at, length);
  std::span<char> bytes = new_bytes(at, length);
  size_t cut = below(length);
  iovec parts[] = {{bytes.data(), cut}, {&bytes[cut], length - cut}};
  int64_t begun = now_ns();
  ssize_t n = vector ? pwritev(d.fd, parts, 2, at) : pwrite(d.fd, bytes.data(), length, at);
  expect(f, n == static_cast<ssize_t>(length), fmt::format("write gives {}", n));
  written(f, at, bytes, begun);
}

void Fuzzer::append(File& f) {
  auto d = std::find_if(f.open.begin(), f.open.end(),
                        [](const Descriptor& o) { return o.flags & O_APPEND; });
  int fd = d == f.open.end() ? open_new(f, O_RDWR | O_APPEND).fd : d->fd;
  uint64_t at = f.content.size(), length = clip(f, at, some_length(f));
  if (length == 0) {
    return;
  }
  note(f, "append {} to {}: {}+{}", fd, d == f.open.end() ? f.open.back().mount : d->mount, at,
       length);
  std::span<char> bytes = new_bytes(at, length);
  int64_t begun = now_ns();
  ssize_t n = ::write(fd, bytes.data(), length);
  expect(f, n == static_cast<ssize_t>(length), fmt::format("append gives {}", n));
  written(f, at, bytes, begun);
}

void Fuzzer::truncate(File& f) {
  uint64_t size = some_offset(f);
  if (f.names.empty() || one_in(2)) {
    Descriptor& d = descriptor(f, true);
    note(f, "ftruncate {} of {}: from {} to {}", d.fd, d.mount, f.content.size(), size);
    expect(f, ftruncate(d.fd, size) == 0, "ftruncate");
  } else {
    int mount = some_mount();
    note(f, "truncate {} through {}: from {} to {}", f.names[0], mount, f.content.size(), size);
    expect(f, ::truncate(path(mount, f.names[0]).c_str(), size) == 0, "truncate");
  }
  f.content.resize(size);
}

void Fuzzer::allocate(File& f) {
  static constexpr int kModes[] = {0, FALLOC_FL_KEEP_SIZE,
                                   FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, FALLOC_FL_ZERO_RANGE,
                                   FALLOC_FL_ZERO_RANGE | FALLOC_FL_KEEP_SIZE};
  int mode = kModes[below(std::size(kModes))];
  uint64_t at = some_offset(f), length = clip(f, at, some_length(f));
  if (no_allocate_ >> mode & 1) {
    return;
  }
  Descriptor& d = descriptor(f, true);
  note(f, "fallocate {} of {}: mode {}, {}+{}", d.fd, d.mount, mode, at, length);
  if (::fallocate(d.fd, mode, at, length) != 0) {
    expect(f, errno == EOPNOTSUPP, "fallocate");
    no_allocate_ |= uint64_t{1} << mode;
    return;
  }
  if ((mode & FALLOC_FL_KEEP_SIZE) == 0) {
    f.content.resize(std::max(f.content.size(), at + length));
  }
  if (mode & (FALLOC_FL_PUNCH_HOLE | FALLOC_FL_ZERO_RANGE)) {
    f.content.zero(at, length);
  }
}

// What is not zero must be data; the end is as in the model.
void Fuzzer::seek(File& f) {
  Descriptor& d = descriptor(f, false);
  uint64_t size = f.content.size(), at = size == 0 ? 0 : some_offset(f) % size;
  note(f, "SEEK_DATA, SEEK_HOLE {} of {}: {}", d.fd, d.mount, at);
  off_t data = lseek(d.fd, at, SEEK_DATA);
  auto want = f.content.next_data(at);
  expect(f, data >= 0 || errno == ENXIO, "SEEK_DATA");
  expect(f, !want || (data >= 0 && data <= static_cast<off_t>(*want)),
         fmt::format("SEEK_DATA gives {}, but there is data at {}", data, want.value_or(0)));
  off_t hole = lseek(d.fd, at, SEEK_HOLE);
  if (at == size) {
    return expect(f, hole == -1 && errno == ENXIO,
                  fmt::format("SEEK_HOLE at the end gives {}", hole));
  }
  expect(f, hole >= static_cast<off_t>(at) && hole <= static_cast<off_t>(size),
         fmt::format("SEEK_HOLE gives {}", hole));
  expect(
      f,
      hole == static_cast<off_t>(size) || f.content.next_data(hole) != static_cast<uint64_t>(hole),
      fmt::format("a hole at {}, where there is data", hole));
}

void Fuzzer::map(File& f) {
  if (f.maps.size() >= 3) {
    return unmap(f, below(f.maps.size()));
  }
  Descriptor& d = descriptor(f, true);
  uint64_t at = some_offset(f) / kPage * kPage, length = kPage * (1 + below(f.reach / kPage + 2));
  note(f, "mmap {} of {}: {}+{}", d.fd, d.mount, at, length);
  void* p = mmap(nullptr, length, PROT_READ | PROT_WRITE, MAP_SHARED, d.fd, at);
  expect(f, p != MAP_FAILED, "mmap");
  f.maps.push_back({static_cast<char*>(p), at, length, dup(d.fd), d.mount});
}

void Fuzzer::load(File& f) {
  if (f.maps.empty()) {
    return map(f);
  }
  Mapping& m = f.maps[below(f.maps.size())];
  struct stat st;
  expect(f, fstat(m.fd, &st) == 0,
         "fstat");  // a page fault does not ask for a size that another node has changed
  uint64_t size = f.content.size(), end = std::min(size, m.offset + m.length);
  if (m.offset >= end) {
    return;
  }
  uint64_t at = m.offset + below(end - m.offset), length = std::min(some_length(f), end - at);
  note(f, "load through {}: {}+{}", m.mount, at, length);
  expect(f, copy_mapped(aligned_, m.at + (at - m.offset), length), "SIGBUS");
  compare(f, at, {aligned_, length}, "load");
}

void Fuzzer::store(File& f) {
  if (f.maps.empty()) {
    return map(f);
  }
  Mapping& m = f.maps[below(f.maps.size())];
  struct stat st;
  expect(f, fstat(m.fd, &st) == 0, "fstat");
  uint64_t size = f.content.size(), end = std::min(size, m.offset + m.length);
  if (m.offset >= end) {
    return;
  }
  uint64_t at = m.offset + below(end - m.offset), length = std::min(some_length(f), end - at);
  note(f, "store through {}: {}+{}", m.mount, at, length);
  std::span<char> bytes = new_bytes(at, length);
  expect(f, copy_mapped(m.at + (at - m.offset), bytes.data(), length), "SIGBUS");
  f.content.write(at, bytes);
  if (one_in(4)) {
    note(f, "msync through {}", m.mount);
    expect(f, msync(m.at, m.length, one_in(2) ? MS_SYNC : MS_ASYNC) == 0, "msync");
  }
}

// In the page of the end, behind it: never to be seen in the file, however it grows.
void Fuzzer::store_behind(File& f) {
  uint64_t size = f.content.size();
  for (Mapping& m : f.maps) {
    if (size % kPage == 0 || size <= m.offset || size >= m.offset + m.length) {
      continue;
    }
    struct stat st;
    expect(f, fstat(m.fd, &st) == 0, "fstat");
    uint64_t length = 1 + below(kPage - size % kPage);
    note(f, "store behind the end through {}: {}+{}", m.mount, size, length);
    expect(f, copy_mapped(m.at + (size - m.offset), new_bytes(size, length).data(), length),
           "SIGBUS");
  }
}

void Fuzzer::sync(File& f) {
  Descriptor& d = descriptor(f, false);
  bool data = one_in(2);
  note(f, "{} {} of {}", data ? "fdatasync" : "fsync", d.fd, d.mount);
  expect(f, (data ? fdatasync(d.fd) : fsync(d.fd)) == 0, "sync");
}

void Fuzzer::advise(File& f) {
  if (options_.drop_caches && one_in(20)) {
    note(f, "drop caches");
    // A remount drops the unused names of one filesystem, and with them the inodes and their pages.
    for (const std::string& top : options_.tops) {
      const int fd = ::fspick(AT_FDCWD, (top + "/..").c_str(), FSPICK_CLOEXEC);
      expect(f, fd >= 0 && ::fsconfig(fd, FSCONFIG_CMD_RECONFIGURE, nullptr, nullptr, 0) == 0,
             "remount");
      ::close(fd);
    }
    return;
  }
  Descriptor& d = descriptor(f, false);
  int advice = one_in(3) ? POSIX_FADV_WILLNEED : POSIX_FADV_DONTNEED;
  note(f, "fadvise {} of {}: {}", d.fd, d.mount, advice);
  expect(f, posix_fadvise(d.fd, 0, 0, advice) == 0, "fadvise");
}

void Fuzzer::copy(File& f) { transfer(f, true); }
void Fuzzer::send(File& f) { transfer(f, false); }

// copy_file_range or sendfile from another file into this one; either may do less than it was asked
// for.
void Fuzzer::transfer(File& f, bool in_kernel) {
  File* from = files_[below(files_.size())].get();
  if (from == nullptr || from == &f) {
    return;
  }
  Descriptor in = descriptor(*from, true), out = descriptor(f, true);
  if ((in.flags | out.flags) & O_DIRECT || (in_kernel && in.mount != out.mount)) {
    return;
  }
  off_t source = some_offset(*from), at = some_offset(f);
  uint64_t length = some_length(f), size = from->content.size(), begun = now_ns();
  note(f, "{} from file {}, {} of {} at {} to {} of {}: {}+{}",
       in_kernel ? "copy_file_range" : "sendfile", from->id & 0xffffffffff, in.fd, in.mount, source,
       out.fd, out.mount, at, length);
  struct stat st;
  expect(f, fstat(in.fd, &st) == 0, "fstat");  // these do not ask for the source's size
  uint64_t most = std::min(length, size - std::min<uint64_t>(source, size)), wrote = at;
  ssize_t n = 0;
  if (in_kernel) {
    n = copy_file_range(in.fd, &source, out.fd, &at, length, 0);
  } else {
    expect(f, lseek(out.fd, at, SEEK_SET) == at, "lseek");
    n = sendfile(out.fd, in.fd, &source, length);
  }
  expect(f, n >= 0 && n <= static_cast<ssize_t>(most) && (n > 0) == (most > 0),
         fmt::format("gives {} of {}", n, most));
  std::vector<char> bytes(n);
  from->content.read(source - n, bytes);
  if (n > 0) {
    written(f, wrote, bytes, begun);
  }
}

void Fuzzer::read_all(File& f) {
  Descriptor d = descriptor(f, false);
  if ((d.flags & O_DIRECT) == 0) {
    note(f, "read all through {}, descriptor {}", d.mount, d.fd);
    compare_file(f, d.fd, "read all");
  }
}

}  // namespace etcfs::fuzz
