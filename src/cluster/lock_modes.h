// LockModes: what of a family is held, asked for or kept: the names part as a whole, the files part
// by ranges of index. Values; cheap to copy where the files part is uniform, which is the common
// case.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <vector>

#include "meta/schema/records.h"

namespace etcfs::cluster {

using meta::FileRange;
using meta::LockMode;

constexpr LockMode stronger(LockMode a, LockMode b) { return a > b ? a : b; }
constexpr LockMode weaker(LockMode a, LockMode b) { return a < b ? a : b; }

class FileModes {
 public:
  FileModes() = default;
  FileModes(LockMode all) : uniform_(all) {}  // NOLINT: a mode alone means every index
  static FileModes range(std::uint32_t first, std::uint32_t last, LockMode mode);
  static FileModes one(std::uint32_t index, LockMode mode) { return range(index, index, mode); }
  // Ascending, not overlapping (as decode_lock() has checked).
  static FileModes of(const std::vector<FileRange>& ranges);

  LockMode at(std::uint32_t index) const;
  LockMode strongest() const;
  bool none() const { return !parts_ && uniform_ == LockMode::kNone; }
  bool all(LockMode mode) const { return !parts_ && uniform_ == mode; }
  // Ranges with a mode, ascending; neighbours of one mode are one range.
  std::vector<FileRange> ranges() const;

  // Index by index. `f` is called with the modes of each range on which both are uniform.
  static FileModes combine(const FileModes& a, const FileModes& b,
                           const std::function<LockMode(LockMode, LockMode)>& f);
  static bool every(const FileModes& a, const FileModes& b,
                    const std::function<bool(LockMode, LockMode)>& f);

  friend bool operator==(const FileModes& a, const FileModes& b) {
    if (!a.parts_ && !b.parts_) return a.uniform_ == b.uniform_;
    return a.parts_ && b.parts_ && (a.parts_ == b.parts_ || *a.parts_ == *b.parts_);
  }

 private:
  // Every index belongs to one range, LockMode::kNone included; null: all are uniform_.
  using Parts = std::vector<FileRange>;
  explicit FileModes(Parts parts);
  LockMode uniform_ = LockMode::kNone;
  std::shared_ptr<const Parts> parts_;
};

struct LockModes {
  LockMode names = LockMode::kNone;
  FileModes files;
  bool covers(const LockModes& asked) const;
  bool none() const { return names == LockMode::kNone && files.none(); }
  friend bool operator==(const LockModes&, const LockModes&) = default;
};
inline LockModes whole_family() { return {LockMode::kExclusive, LockMode::kExclusive}; }
// What a holder may keep while another node has `other`.
LockMode yield_to(LockMode held, LockMode other);
FileModes yield_to(const FileModes& held, const FileModes& other);
FileModes merge(const FileModes& a, const FileModes& b);      // the stronger of each
FileModes intersect(const FileModes& a, const FileModes& b);  // the weaker of each
LockModes merge(const LockModes& a, const LockModes& b);
LockModes intersect(const LockModes& a, const LockModes& b);
// What of `asked` is not covered by `held`.
LockModes missing(const LockModes& held, const LockModes& asked);
bool conflict(const FileModes& a, const FileModes& b);
bool conflict(const LockModes& a, const LockModes& b);
// X over all of `asked`: nobody else can hold any of it, so the holder may pass it on.
bool owns(const LockModes& held, const LockModes& asked);

}  // namespace etcfs::cluster
