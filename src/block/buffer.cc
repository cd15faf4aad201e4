// Buffer memory. Duty: page-aligned memory for O_DIRECT and the data cache at the cost of a list
// operation, without the waste of aligned_alloc() for small sizes (4 KiB aligned to 4 KiB costs it
// 8 KiB) and without growing for ever.
//
// Pieces of 4, 16, 64, 256 KiB and 1 MiB are cut out of chunks of 2 MiB, each of which is one huge
// page where the kernel has some: a device request then has one piece of memory instead of
// hundreds, and direct I/O and FUSE copy faster (docs/decisions/0007-data-path.md). Giving back a
// part of a huge page would break it up for good, so only whole chunks go back to the kernel, by
// trim(). Larger sizes come from aligned_alloc(), and so do all when the chunks are used up.
//
// Where a region was given (the memory file, so that what is in buffers outlives the process), all
// but scratch() comes from there; from our own area when it is full.
//
// Buffers may be allocated and freed on any OS thread: a spin lock guards the lists, held for a few
// instructions and never across a system call. Nothing here is ever destroyed, so buffers with
// static lifetime are safe. Under AddressSanitizer everything is plain malloc, so that misuse is
// seen.
#include <sys/mman.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <new>
#include <utility>
#include <vector>

#include "base/assert.h"
#include "base/resources.h"
#include "block/device.h"
#include "rt/rt.h"

namespace etcfs::block {
namespace {

constexpr std::size_t kChunkBytes = 2 * kMiB;
constexpr std::size_t kClasses = 5;
constexpr std::uint32_t kMostChunks = 1 << 16;  // of an area: 128 GiB
constexpr std::uint32_t kUsableStep = 32;
constexpr std::uint32_t kNone = UINT32_MAX;

constexpr std::size_t class_bytes(std::size_t c) { return std::size_t{4096} << (2 * c); }

// The smallest class that holds `bytes`; kClasses when none does.
constexpr std::size_t class_of(std::size_t bytes) {
  std::size_t c = 0;
  while (c < kClasses && class_bytes(c) < bytes) ++c;
  return c;
}

struct Piece {
  Piece* next;
};

struct Chunk {
  std::uint32_t next, prev;  // in the list that it is in
  Piece* free;               // given back
  std::uint16_t used;
  std::uint16_t fresh;  // the first piece never given out: its memory is untouched
  std::uint8_t cls;

  bool full() const { return free == nullptr && fresh == kChunkBytes / class_bytes(cls); }
};

struct List {
  std::uint32_t first = kNone, last = kNone, count = 0;
};

struct Area {
  Chunk* const chunk;  // by number
  std::byte* base = nullptr;
  std::uint32_t chunks = 0, usable = 0;  // usable: with access rights
  std::uint32_t touched = 0;             // chunks from there on were never used
  List open[kClasses];                   // with a free piece and one in use
  List empty;                            // no piece in use, but memory; lately used ones first
  List bare;                             // without memory
  std::uint32_t spare = 0;               // the least that `empty` has had since the last trim()
  std::uint32_t kept = 0;                // of `empty`; trim() leaves them

  bool has(const std::byte* p) const { return p >= base && p < base + chunks * kChunkBytes; }
  std::byte* at(std::uint32_t n) const { return base + n * kChunkBytes; }

  void push(List& list, std::uint32_t n) {
    chunk[n].prev = kNone;
    chunk[n].next = list.first;
    (list.first == kNone ? list.last : chunk[list.first].prev) = n;
    list.first = n;
    ++list.count;
  }
  void remove(List& list, std::uint32_t n) {
    const Chunk& c = chunk[n];
    (c.prev == kNone ? list.first : chunk[c.prev].next) = c.next;
    (c.next == kNone ? list.last : chunk[c.next].prev) = c.prev;
    --list.count;
  }
  std::uint32_t take_chunk();
  std::byte* take(std::size_t cls);
  void give_back(std::byte* p);
};

constinit std::atomic_flag g_lock = ATOMIC_FLAG_INIT;
constinit Chunk g_own_chunks[kMostChunks]{}, g_region_chunks[kMostChunks]{};
constinit Area g_own{g_own_chunks}, g_region{g_region_chunks};

class SpinLock {
 public:
  SpinLock() {
    while (g_lock.test_and_set(std::memory_order_acquire)) {
    }
  }
  ~SpinLock() { g_lock.clear(std::memory_order_release); }
};

std::uint32_t Area::take_chunk() {  // kNone: there is none left
  for (List* list : {&empty, &bare}) {
    if (list->count == 0) continue;
    const std::uint32_t n = list->first;
    remove(*list, n);
    spare = std::min(spare, empty.count);
    return n;
  }
  return touched < usable ? touched++ : kNone;
}

std::byte* Area::take(std::size_t cls) {  // null: there is none left
  if (open[cls].count == 0) {
    const std::uint32_t n = take_chunk();
    if (n == kNone) return nullptr;
    chunk[n] = {.next = kNone,
                .prev = kNone,
                .free = nullptr,
                .used = 0,
                .fresh = 0,
                .cls = static_cast<std::uint8_t>(cls)};
    push(open[cls], n);
  }
  const std::uint32_t n = open[cls].first;
  Chunk& c = chunk[n];
  ++c.used;
  std::byte* p;
  if (c.free) {
    p = reinterpret_cast<std::byte*>(c.free);
    c.free = c.free->next;
  } else {
    p = at(n) + c.fresh++ * class_bytes(cls);
  }
  if (c.full()) remove(open[cls], n);
  return p;
}

void Area::give_back(std::byte* p) {
  const auto n = static_cast<std::uint32_t>(static_cast<std::size_t>(p - base) / kChunkBytes);
  Chunk& c = chunk[n];
  ETCFS_ASSERT(c.used > 0);
  const bool was_full = c.full();
  c.free = new (p) Piece{c.free};
  if (was_full) push(open[c.cls], n);
  if (--c.used > 0) return;
  remove(open[c.cls], n);
  push(empty, n);
}

// Takes only a part of a limited address space. Empty if even that fails.
std::span<std::byte> reserve_own() {
  const std::size_t bytes =
      std::min<std::size_t>(kMostChunks, address_space_limit() / 16 / kChunkBytes) * kChunkBytes;
  if (bytes < kUsableStep * kChunkBytes) return {};
  void* raw = ::mmap(nullptr, bytes + kChunkBytes, PROT_NONE,
                     MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
  if (raw == MAP_FAILED) return {};
  const auto at = (reinterpret_cast<std::uintptr_t>(raw) + kChunkBytes - 1) & ~(kChunkBytes - 1);
  // A kernel without huge pages refuses, no harm.
  ::madvise(reinterpret_cast<void*>(at), bytes, MADV_HUGEPAGE);
  return {reinterpret_cast<std::byte*>(at), bytes};
}

// Makes more of our own area usable, if possible. Its addresses are taken at the first call, and
// access rights, for which the kernel may demand memory, as they are needed.
bool extend_own(std::uint32_t usable) {
  static const std::span<std::byte> reserved = reserve_own();
  const std::uint32_t wanted = usable + kUsableStep;
  if (wanted * kChunkBytes > reserved.size() ||
      ::mprotect(reserved.data() + usable * kChunkBytes, kUsableStep * kChunkBytes,
                 PROT_READ | PROT_WRITE) != 0)
    return false;
  SpinLock lock;
  g_own.base = reserved.data();
  g_own.chunks = static_cast<std::uint32_t>(reserved.size() / kChunkBytes);
  g_own.usable = std::max(g_own.usable, wanted);  // another thread may have done the same
  return true;
}

std::byte* take(std::size_t cls, bool outlives) {  // null: there is none left
  for (;;) {
    std::uint32_t usable;
    {
      SpinLock lock;
      if (std::byte* p = outlives ? g_region.take(cls) : nullptr) return p;
      if (std::byte* p = g_own.take(cls)) return p;
      usable = g_own.usable;
    }
    if (!extend_own(usable)) return nullptr;
  }
}

#ifdef ETCFS_ASAN
constexpr bool kPool = false;
#else
constexpr bool kPool = true;
#endif

}  // namespace

void Buffer::release(std::byte* p, std::size_t bytes) {
  if (p == nullptr) return;
  if (kPool && class_of(bytes) < kClasses) {
    SpinLock lock;
    for (Area* area : {&g_region, &g_own})
      if (area->has(p)) return area->give_back(p);
  }
  std::free(p);
}

void Buffer::use_region(std::span<std::byte> region) {
  ETCFS_ASSERT(!g_region.base &&
               reinterpret_cast<std::uintptr_t>(region.data()) % kChunkBytes == 0);
  SpinLock lock;
  g_region.base = region.data();
  g_region.chunks = g_region.usable =
      static_cast<std::uint32_t>(std::min<std::size_t>(region.size() / kChunkBytes, kMostChunks));
}

std::size_t Buffer::trim(std::size_t most) {
  std::size_t given = 0;
  for (Area* area : {&g_region, &g_own}) {
    std::uint32_t spare;
    {
      SpinLock lock;
      spare = std::exchange(area->spare, area->empty.count);
    }
    for (; spare > 0 && given + kChunkBytes <= most; --spare, given += kChunkBytes) {
      std::uint32_t n;
      std::byte* memory;
      {
        SpinLock lock;
        if (area->empty.count <= area->kept) break;
        n = area->empty.last;
        area->remove(area->empty, n);
        area->spare = std::min(area->spare, area->empty.count);
        memory = area->at(n);
      }
      ::madvise(memory, kChunkBytes, area == &g_region ? MADV_REMOVE : MADV_DONTNEED);
      {
        SpinLock lock;
        area->push(area->bare, n);
      }
      if (rt::Runtime::in_fiber()) rt::yield_to_all();
    }
  }
  return given;
}

void Buffer::prepare(std::size_t bytes) {
  {
    SpinLock lock;
    g_own.kept = static_cast<std::uint32_t>(bytes / kChunkBytes);
  }
  std::vector<Buffer> touched;
  for (std::size_t n = 0; n < bytes; n += kMiB) {
    touched.push_back(scratch(kMiB));
    std::memset(touched.back().data(), 0, kMiB);
  }
}

Buffer Buffer::make(std::size_t bytes, bool outlives) {
  Buffer b;
  b.size_ = (std::max<std::size_t>(bytes, 1) + kBlockBytes - 1) & ~(kBlockBytes - 1);
  const std::size_t cls = kPool ? class_of(b.size_) : kClasses;
  if (cls < kClasses) b.data_ = take(cls, outlives);
  if (!b.data_) b.data_ = static_cast<std::byte*>(std::aligned_alloc(kBlockBytes, b.size_));
  if (!b.data_) out_of_resources("allocate memory", ENOMEM);
  return b;
}

Buffer Buffer::allocate(std::size_t bytes) { return make(bytes, true); }
Buffer Buffer::scratch(std::size_t bytes) { return make(bytes, false); }

Buffer::Buffer(Buffer&& other) noexcept
    : data_(std::exchange(other.data_, nullptr)), size_(std::exchange(other.size_, 0)) {}

Buffer& Buffer::operator=(Buffer&& other) noexcept {
  if (this != &other) {
    release(data_, size_);
    data_ = std::exchange(other.data_, nullptr);
    size_ = std::exchange(other.size_, 0);
  }
  return *this;
}

Buffer::~Buffer() { release(data_, size_); }

}  // namespace etcfs::block
