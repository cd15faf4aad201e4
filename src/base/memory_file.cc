#include "base/memory_file.h"

#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstring>

#include "base/assert.h"
#include "base/log.h"
#include "base/memory_file_peek.h"

namespace etcfs {
namespace {

// The file: words, the list of changes, tables, steps, buffers. Pages that are never touched cost
// nothing, so there is room for the worst.
constexpr std::uint64_t kMagic = 0x3330'6c66'6d65'4645;  // "EFemfl03": changes with the layout
constexpr std::size_t kMagicWord = MemoryFile::kWords, kBufferBytesWord = kMagicWord + 1,
                      kListLength = kMagicWord + 2;
constexpr std::size_t kUsedWords = kMagicWord + 8;  // one for each table
constexpr std::size_t kListWord = 512;              // 4 KiB from the beginning
constexpr std::size_t kMostChanges = 1 << 18;
constexpr std::size_t kTablesWord = kListWord + 2 * kMostChanges;

struct Shape {
  std::size_t fields, slots;
};
constexpr Shape kShapes[MemoryFile::kTables] = {
    {8, 1 << 20},  // files: with something to publish
    {4, 1 << 20},  // segments
    {3, 1 << 20},  // open descriptors
    {4, 1 << 16},  // effects of requests under way
    {1, 1 << 22},  // files with pages in the kernel
    {5, 1 << 20},  // advisory locks
    {2, 1 << 20},  // … and who has locked through which descriptor
    {1, 1 << 20},  // files and directories of which something is lost, unheard
    {2, MemoryFile::kMaxDiscarded},
    {1, MemoryFile::kMaxBarredProcesses},
    {5, MemoryFile::kMaxBars + MemoryFile::kMaxWriters},
};

constexpr std::size_t table_word(std::size_t table) {
  std::size_t at = kTablesWord;
  for (std::size_t t = 0; t < table; ++t) at += kShapes[t].fields * kShapes[t].slots;
  return at;
}

constexpr std::size_t kHuge = 2u << 20;
constexpr std::size_t kStepsAt =
    (table_word(MemoryFile::kTables) * sizeof(std::uint64_t) + kHuge - 1) / kHuge * kHuge;
static_assert(kStepsAt == 112 * kHuge, "a live upgrade reads the file of the previous release");
constexpr std::size_t kStepsBytes = 64u << 20;
constexpr std::size_t kBuffersAt = kStepsAt + kStepsBytes;
// Given for the size of buffers: they are anywhere in this process, which goes on itself
// (simulator).
constexpr std::size_t kAnywhere = SIZE_MAX / 2;

}  // namespace

MemoryFile::MemoryFile(std::byte* base, std::size_t bytes, std::size_t buffer_bytes)
    : base_(base),
      bytes_(bytes),
      buffer_bytes_(buffer_bytes),
      words_(reinterpret_cast<std::uint64_t*>(base)),
      buffers_(buffer_bytes == kAnywhere ? nullptr : base + kBuffersAt) {}

MemoryFile::~MemoryFile() {
  for (const Grave& g : graves_) g.release(g.data, g.size);
  ::munmap(base_, bytes_);
}

std::unique_ptr<MemoryFile> MemoryFile::map(int fd, std::size_t bytes, std::size_t buffer_bytes) {
  // Aligned for huge pages: buffers are cut out of them.
  void* raw =
      ::mmap(nullptr, bytes + kHuge, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
  if (raw == MAP_FAILED) return nullptr;
  const auto at = reinterpret_cast<std::uintptr_t>(raw);
  const std::uintptr_t aligned = (at + kHuge - 1) / kHuge * kHuge;
  if (aligned != at) ::munmap(raw, aligned - at);
  if (at + kHuge != aligned)
    ::munmap(reinterpret_cast<void*>(aligned + bytes), at + kHuge - aligned);
  void* base = ::mmap(reinterpret_cast<void*>(aligned), bytes, PROT_READ | PROT_WRITE,
                      MAP_SHARED | MAP_FIXED | MAP_NORESERVE, fd, 0);
  if (base == MAP_FAILED) return nullptr;
  if (buffer_bytes != kAnywhere)
    ::madvise(static_cast<std::byte*>(base) + kBuffersAt, buffer_bytes, MADV_HUGEPAGE);
  ::madvise(base, bytes, MADV_DONTFORK);
  return std::unique_ptr<MemoryFile>(
      new MemoryFile(static_cast<std::byte*>(base), bytes, buffer_bytes));
}

std::unique_ptr<MemoryFile> MemoryFile::create(int fd, std::size_t buffer_bytes) {
  if (buffer_bytes != kAnywhere) buffer_bytes = (buffer_bytes + kHuge - 1) / kHuge * kHuge;
  const std::size_t bytes = kBuffersAt + (buffer_bytes == kAnywhere ? 0 : buffer_bytes);
  if (::ftruncate(fd, 0) != 0 || ::ftruncate(fd, static_cast<off_t>(bytes)) != 0) return nullptr;
  auto file = map(fd, bytes, buffer_bytes);
  if (!file) return nullptr;
  file->words_[kBufferBytesWord] = buffer_bytes;
  file->words_[kMagicWord] = kMagic;
  return file;
}

std::unique_ptr<MemoryFile> MemoryFile::open(int fd) {
  std::uint64_t head[kListWord];
  if (::pread(fd, head, sizeof head, 0) != static_cast<ssize_t>(sizeof head)) return nullptr;
  if (head[kMagicWord] != kMagic) return nullptr;
  const std::size_t buffer_bytes = head[kBufferBytesWord];
  auto file = map(fd, kBuffersAt + (buffer_bytes == kAnywhere ? 0 : buffer_bytes), buffer_bytes);
  if (!file) return nullptr;
  file->redo();
  if (file->get(kSealed) == 0) return nullptr;
  file->incomplete_ = file->get(kIncomplete) != 0;
  return file;
}

// Each store is one word; the order of them is all that a successor relies on.
void MemoryFile::commit_pending() {
  std::atomic_ref<std::uint64_t> length(words_[kListLength]);
  std::atomic_thread_fence(std::memory_order_release);  // bytes that records refer to come first
  const auto store = [&](const Change& c) {
    std::atomic_ref<std::uint64_t>(words_[c.word]).store(c.value, std::memory_order_relaxed);
  };
  if (pending_.size() == 1) {
    store(pending_.front());
  } else {
    // More at once than fit would be the deletion of a file with that many pieces: then in parts.
    for (std::size_t from = 0; from < pending_.size(); from += kMostChanges) {
      const std::size_t count = std::min(kMostChanges, pending_.size() - from);
      std::memcpy(words_ + kListWord, pending_.data() + from, count * sizeof(Change));
      length.store(count, std::memory_order_release);
      std::atomic_thread_fence(std::memory_order_release);
      for (std::size_t i = from; i < from + count; ++i) store(pending_[i]);
      length.store(0, std::memory_order_release);
      std::atomic_thread_fence(std::memory_order_release);
    }
  }
  pending_.clear();
  for (const Grave& g : graves_) g.release(g.data, g.size);
  graves_.clear();
}

void MemoryFile::redo() {
  const std::uint64_t count = words_[kListLength];
  const auto* list = reinterpret_cast<const Change*>(words_ + kListWord);
  for (std::uint64_t i = 0; i < std::min<std::uint64_t>(count, kMostChanges); ++i)
    words_[list[i].word] = list[i].value;
  words_[kListLength] = 0;
}

void MemoryFile::give_up(const char* what) {
  if (incomplete_) return;
  incomplete_ = true;
  set(kIncomplete, 1);
  ETCFS_LOG_WARN(
      "the shared-memory journal is full: a restart of the serving process would lose unsynced "
      "data",
      log::field("of", what));
}

std::size_t MemoryFile::word_of(Table table, std::uint32_t slot) const {
  const auto t = static_cast<std::size_t>(table);
  return table_word(t) + (slot - 1) * kShapes[t].fields;
}

std::uint32_t MemoryFile::add(Table table, const Record& record) {
  const auto t = static_cast<std::size_t>(table);
  Slots& slots = slots_[t];
  std::uint32_t slot;
  if (!slots.free.empty()) {
    slot = slots.free.back();
    slots.free.pop_back();
  } else if (slots.used < kShapes[t].slots) {
    slot = ++slots.used;
    set(kUsedWords + t, slots.used);
  } else {
    give_up("records");
    return 0;
  }
  change(table, slot, record);
  return slot;
}

void MemoryFile::change(Table table, std::uint32_t slot, const Record& record) {
  ETCFS_ASSERT(record[0] != 0);
  if (slot == 0) return;
  const std::size_t word = word_of(table, slot);
  for (std::size_t i = 0; i < kShapes[static_cast<std::size_t>(table)].fields; ++i)
    set(word + i, record[i]);
}

void MemoryFile::remove(Table table, std::uint32_t slot) {
  if (slot == 0) return;
  set(word_of(table, slot), 0);
  slots_[static_cast<std::size_t>(table)].free.push_back(slot);
}

void MemoryFile::each(Table table, const std::function<void(const Record&)>& fn) const {
  const auto t = static_cast<std::size_t>(table);
  for (std::uint32_t slot = 1; slot <= words_[kUsedWords + t]; ++slot) {
    const std::uint64_t* at = words_ + word_of(table, slot);
    if (at[0] == 0) continue;
    Record record{};
    std::copy_n(at, kShapes[t].fields, record.begin());
    fn(record);
  }
}

std::vector<MemoryFile::Record> peek_records(int fd, MemoryFile::Table table) {
  const auto words_at = [fd](std::size_t first, std::size_t count) {
    std::vector<std::uint64_t> words(count);  // zeros beyond the end of the file
    (void)!::pread(fd, words.data(), count * sizeof words[0],
                   static_cast<off_t>(first * sizeof words[0]));
    return words;
  };
  const auto t = static_cast<std::size_t>(table);
  const auto head = words_at(0, kListWord);
  if (head[kMagicWord] != kMagic) return {};
  const std::size_t fields = kShapes[t].fields;
  const auto words = words_at(table_word(t), head[kUsedWords + t] * fields);
  std::vector<MemoryFile::Record> records;
  for (std::size_t at = 0; at < words.size(); at += fields)
    if (words[at] != 0) std::copy_n(&words[at], fields, records.emplace_back().begin());
  return records;
}

std::span<std::byte> MemoryFile::steps() const { return {base_ + kStepsAt, kStepsBytes}; }
std::span<std::byte> MemoryFile::buffers() const { return {buffers_, buffer_bytes_}; }

void Kept::put(MemoryFile* file, MemoryFile::Table table, const MemoryFile::Record& record) {
  if (file_) return file_->change(table_, slot_, record);
  if (!file) return;
  file_ = file;
  table_ = table;
  slot_ = file->add(table, record);
}

}  // namespace etcfs
