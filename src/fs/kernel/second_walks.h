// SecondWalks: which threads are resolving a path for the second time after ESTALE. The kernel
// retries only once, so their LOOKUPs get a stand-in (Entry::stand_in) instead of another ESTALE.
// In a rename, the kernel then sees two inodes and sends the RENAME, which gets the true result.
// FoundNames says when the first walk of a rename gets ESTALE.
#pragma once

#include <cstdint>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/units.h"
#include "fs/kernel/found_names.h"

namespace etcfs::fs {

class SecondWalks {
 public:
  // The LOOKUP of a thread in a rename has got ESTALE, so the second walk follows.
  void note_retry(std::int32_t pid, Time now);
  // If that walk fails in the kernel, this stays true for a few seconds.
  bool is_second_walk(std::int32_t pid, Time begin) const;
  // The LOOKUP of a thread in a rename has got a stand-in for `file`.
  void note_stand_in(std::int32_t pid, Ino file, Time now);
  // The thread has sent its RENAME, or is in no rename. Returns the inodes of its stand-ins.
  std::vector<Ino> end_rename(std::int32_t pid);

  // The thread looks up a moved directory for a call like stat. True if this may be the call's
  // second walk, because its previous such LOOKUP was of the same name and no second walk.
  bool inspects_again(std::int32_t pid, const FoundNames::Name& name, Time now);

 private:
  struct Rename {
    Time last{};
    std::vector<Ino> stand_ins;
  };

  std::unordered_map<std::int32_t, Rename> renames_;
  std::unordered_map<std::int32_t, std::pair<FoundNames::Name, Time>> inspected_;
  std::size_t renames_sweep_ = 0, inspected_sweep_ = 0;
};

}  // namespace etcfs::fs
