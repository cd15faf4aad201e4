// MemoryFile: what must outlive this process, in memory that another one keeps (a file of the
// supervisor; docs/architecture/successor.md). One process writes, on one thread; its successor
// reads.
//
// Changes of records (set, add, change, remove) are gathered, and become valid all at once with
// commit(), whatever instruction the process dies at: they are first written down as a list, whose
// length is stored last, then done, then the length is cleared; open() does a list again that it
// finds. Plain bytes (steps, buffers) are written where they belong and count only once a record
// refers to them.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <utility>
#include <vector>

namespace etcfs {

class MemoryFile {
 public:
  enum class Table : std::uint8_t {
    kFiles,
    kSegments,
    kOpens,
    kEffects,
    kPages,
    kLocks,
    kOwners,
    kLost,
    kDiscarded,
    kBarredProcesses,
    kServices
  };
  static constexpr std::size_t kTables = 11, kMostFields = 8;
  static constexpr std::size_t kMaxDiscarded = 120'000, kMaxBarredProcesses = 16'384;
  static constexpr std::size_t kMaxBars = 256, kMaxWriters = 768;  // both in kServices
  using Record = std::array<std::uint64_t, kMostFields>;  // [0] is never 0

  // Single words, by name.
  enum Word : std::size_t {
    kSealed,  // number of the process that has taken everything over into this file; 0: not yet
    kEpoch,
    kGeneration,  // processes that had the epoch before the one that wrote this
    kTxnOps,      // what etcd allows: not probed again
    kIncomplete,  // something did not fit: what is here must not be gone on with
    kInitBytes,   // of the kernel's INIT request, which follows in kInit…
    kStepsBegin,
    kStepsEnd,
    kProvenUntil,  // boot time in ns: until then nobody else has written to what the kernel keeps
    kMount,        // device number of the mount: major << 32 | minor
    kFilesystem,   // its uuid, in two
    kInit = kFilesystem + 2,
    kInitEnd = kInit + 24,
    // Totals over the life of the mount. A file written without them has zeros here.
    kRestarts = kInitEnd,
    kFences,
    kLosses,
    kLostFiles,
    kReportedLosses,
    kSummary,  // fs::MountSummary
    kSummaryEnd = kSummary + 18,
    kEtcdClusterId = 59,    // 0: not known
    kStaleNamesUntil = 60,  // boot time in ns; see fs::StaleNames
    kLocalLocks = 61,       // 1: the INIT reply of this mount left advisory locks to the kernel
    kFailed = 62,           // 1: the mount fails all requests until it is unmounted
    kMountFeatures = 63,    // format features that the INIT reply of this mount supports
    kWords = 64,
  };

  // Empties the file behind the descriptor (which stays the caller's) and maps it. Null: errno.
  static std::unique_ptr<MemoryFile> create(int fd, std::size_t buffer_bytes);
  // What another process has left there; null where it never sealed anything, or another layout
  // has.
  static std::unique_ptr<MemoryFile> open(int fd);
  ~MemoryFile();
  MemoryFile(const MemoryFile&) = delete;

  std::uint64_t get(std::size_t word) const { return words_[word]; }  // as committed
  void set(std::size_t word, std::uint64_t value) { pending_.push_back({word, value}); }
  void commit() {
    if (!pending_.empty() || !graves_.empty()) commit_pending();
  }
  // Memory that a record still refers to until the next commit(): given back after it.
  struct Grave {
    std::byte* data;
    std::size_t size;
    void (*release)(std::byte*, std::size_t);
  };
  void bury(Grave grave) { graves_.push_back(grave); }
  // Something is missing from now on, for good.
  void give_up(const char* what);
  bool incomplete() const { return incomplete_; }

  std::uint32_t add(Table table, const Record& record);  // 0: no room, and given up
  void change(Table table, std::uint32_t slot, const Record& record);
  void remove(Table table, std::uint32_t slot);
  void each(Table table, const std::function<void(const Record&)>& fn) const;

  std::span<std::byte> steps() const;    // room for the commit stream
  std::span<std::byte> buffers() const;  // room for the bytes of files
  // Position of a byte in buffers(); nullopt where it is elsewhere.
  bool has(const std::byte* at) const { return position(at) < buffer_bytes_; }
  // These use integers, because the simulator's buffers are the whole address space from null on.
  std::uint64_t position(const std::byte* at) const {
    return reinterpret_cast<std::uintptr_t>(at) - reinterpret_cast<std::uintptr_t>(buffers_);
  }
  const std::byte* at(std::uint64_t position) const {
    return reinterpret_cast<const std::byte*>(reinterpret_cast<std::uintptr_t>(buffers_) +
                                              position);
  }

 private:
  struct Change {
    std::uint64_t word, value;
  };
  struct Slots {             // of one table, as this process means them
    std::uint32_t used = 0;  // the highest ever
    std::vector<std::uint32_t> free;
  };
  MemoryFile(std::byte* base, std::size_t bytes, std::size_t buffer_bytes);
  static std::unique_ptr<MemoryFile> map(int fd, std::size_t bytes, std::size_t buffer_bytes);
  void commit_pending();
  void redo();
  std::size_t word_of(Table table, std::uint32_t slot) const;

  std::byte* const base_;
  const std::size_t bytes_, buffer_bytes_;
  std::uint64_t* const words_;
  std::byte* const buffers_;
  std::vector<Change> pending_;
  std::vector<Grave> graves_;
  std::array<Slots, kTables> slots_;
  bool incomplete_ = false;
};

// One record of a MemoryFile that goes with this object; without a file it does nothing.
class Kept {
 public:
  Kept() = default;
  Kept(Kept&& other) noexcept
      : file_(std::exchange(other.file_, nullptr)), table_(other.table_), slot_(other.slot_) {}
  Kept& operator=(Kept&& other) noexcept {
    std::swap(file_, other.file_);
    std::swap(table_, other.table_);
    std::swap(slot_, other.slot_);
    return *this;
  }
  ~Kept() { drop(); }
  void put(MemoryFile* file, MemoryFile::Table table, const MemoryFile::Record& record);
  void drop() {
    if (file_) std::exchange(file_, nullptr)->remove(table_, slot_);
  }
  explicit operator bool() const { return file_ != nullptr; }
  MemoryFile* file() const { return file_; }

 private:
  MemoryFile* file_ = nullptr;
  MemoryFile::Table table_{};
  std::uint32_t slot_ = 0;
};

}  // namespace etcfs
