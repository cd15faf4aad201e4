// FileHistory: every change to the bytes of one path, and what a read or a snapshot may therefore
// contain. A file consists of sectors, each filled with the tag of its write. Holes, sectors beyond
// the end, and those of an absent file have the tag 0.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

namespace etcfs::sim {

using Tick = std::uint64_t;  // orders the events of a run
inline constexpr Tick kNever = UINT64_MAX;
inline constexpr std::size_t kSectorBytes = 512;

// The epoch of a node. Its unsynced changes may be lost once it has ended.
struct Life {
  Tick ended = kNever;
};

class FileHistory {
 public:
  struct Change {
    std::uint64_t first = 0, end = 0;  // sectors
    std::uint64_t tag = 0;
    Tick begun = 0, done = kNever;     // kNever: it may or may not take effect
    std::shared_ptr<const Life> life;  // null: durable
  };

  static std::string bytes(std::uint64_t tag, std::uint64_t sectors);

  FileHistory() = default;
  explicit FileHistory(std::string initial) : initial_(std::move(initial)) {}

  // Changes must not overlap in time, unless the earlier one never completes. Returns an index.
  std::size_t begin(const Change& change);
  void complete(std::size_t index, Tick now, std::shared_ptr<const Life> life);
  void sync(const Life& life);

  // Describes the first sector of `content` that the file cannot have had between the two ticks.
  std::optional<std::string> check(std::string_view content, Tick from, Tick to) const;

 private:
  std::string initial_;
  std::vector<Change> changes_;
};

}  // namespace etcfs::sim
