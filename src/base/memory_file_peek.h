// Reads a MemoryFile whose writer may still run.
#pragma once

#include <vector>

#include "base/memory_file.h"

namespace etcfs {

// Changes nothing, and tolerates a file that is being emptied. Of a commit in progress, it may
// return a part.
std::vector<MemoryFile::Record> peek_records(int fd, MemoryFile::Table table);

}  // namespace etcfs
