// Compares two versions of a file, each from a snapshot.
#pragma once

#include "block/extent_reader.h"

namespace etcfs::ctl::diff {

// It ignores the link count, all times of a directory, and those of other files except for the
// modification time. If the attributes are equal, it reads the blocks that the two do not share:
// the defragmenter moves data without changing it, and a program may change it and set the time
// back.
Result<bool> same_file(const block::ExtentReader& reader, const meta::Inode& a,
                       const meta::Inode& b);

}  // namespace etcfs::ctl::diff
