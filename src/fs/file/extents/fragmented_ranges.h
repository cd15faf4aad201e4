// FragmentedRanges: the aligned ranges of files that were fragmented at their last commit, as
// candidates for the defragmenter. No member blocks.
#pragma once

#include <map>
#include <span>
#include <vector>

#include "fs/file/extents/extent_tree.h"

namespace etcfs::fs {

class FragmentedRanges {
 public:
  static constexpr std::uint64_t kBlocks = 8 * kMiB >> kBlockShift;  // of one range
  static constexpr std::size_t kMaxFragments = 256;                  // no more are counted

  struct Range {
    Ino file;
    std::uint64_t first = 0;
  };
  // Every range of a file without a commit since `quiet_since` is due. In other files a copy may
  // soon be wasted, so it must remove more fragments.
  struct Due {
    Time quiet_since{};
    std::size_t in_quiet_range = 0, in_busy_range = 0;
  };

  explicit FragmentedRanges(std::size_t min_fragments) : min_fragments_(min_fragments) {}

  // `changes` have been applied to `extents`.
  void note(Ino file, ExtentView extents, std::span<const MapChange> changes);
  // Forgets the ranges of [first, end): if the free space is fragmented, another move would not
  // help. Notes the next range, so that the work spreads to what was fragmented long ago.
  void note_moved(Ino file, ExtentView extents, std::uint64_t first, std::uint64_t end);
  // A taken range cannot move yet. It is due again after the quiet time, behind all others.
  void postpone(Range range);
  void forget(Ino file);
  std::vector<Range> take(const Due& due, std::size_t most);  // the most fragmented first

 private:
  static constexpr std::size_t kMaxRanges = 65'536, kPostponed = 0;

  struct Entry {
    std::size_t fragments = kPostponed;
    Time changed{};
  };
  struct File {
    Time changed{};
    std::map<std::uint64_t, Entry> ranges;
  };

  void recount(Range range, ExtentView extents, Time changed);
  void put(Range range, Entry entry);

  const std::size_t min_fragments_;
  std::map<Ino, File> files_;  // take() removes those without ranges
  std::size_t ranges_ = 0;
};

}  // namespace etcfs::fs
