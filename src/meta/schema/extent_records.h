// The x/ records of a file (docs/format/README.md, "Extents"). Each holds the extents that begin in
// a range of file blocks. The key gives the start of the range, and the next key ends it.
#pragma once

#include <compare>
#include <cstdint>
#include <iterator>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::meta {

// Writers split a range record that has more extents. Readers accept any number.
inline constexpr std::size_t kRecordExtents = 48;

// Identifies a record within its file, and sorts like the keys.
struct RecordStart {
  std::uint64_t block = 0;
  // False for a chunk record, whose range also ends with its chunk. A range record needs the
  // feature `extent-ranges`.
  bool is_range = false;

  static RecordStart of_chunk(std::uint64_t file_block) {
    return {std::uint64_t{extent_chunk(file_block)} << kExtentChunkShift, false};
  }
  // Whether an extent may begin at this block, if no other record starts in between.
  bool reaches(std::uint64_t file_block) const {
    return is_range ? file_block >= block : *this == of_chunk(file_block);
  }
  friend auto operator<=>(const RecordStart&, const RecordStart&) = default;
};

std::string extents_key(const Keys& keys, Ino ino, RecordStart start);
RecordStart record_start(std::string_view key);  // of a key that Keys::parse_extents() accepts

// The record for an extent that begins at `file_block`: one of `records`, which is a std::set or
// std::map, or else the chunk record that would have to be created.
template <class Records>
RecordStart record_for(const Records& records, std::uint64_t file_block) {
  const auto next = records.upper_bound(RecordStart{file_block, true});
  if (next != records.begin()) {
    RecordStart start;
    if constexpr (requires { next->first; }) {
      start = std::prev(next)->first;
    } else {
      start = *std::prev(next);
    }
    if (start.reaches(file_block)) return start;
  }
  return RecordStart::of_chunk(file_block);
}

}  // namespace etcfs::meta
