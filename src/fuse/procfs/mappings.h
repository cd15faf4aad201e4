// What /proc says about a process's shared mappings of this mount's files. These functions can wait
// for a page fault of that process, so they must not run on the event loop.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "base/ids.h"

namespace etcfs::fuse {

struct SharedMapping {
  std::uint64_t begin = 0, end = 0;
  Ino file;
};

// `device` is the mount's major:minor.
std::vector<SharedMapping> writable_mappings(const std::string& device, std::int32_t process);
// True only if a page of this address range is known to have no page table entry.
bool lacks_pages(std::int32_t process, std::uint64_t begin, std::uint64_t end);

}  // namespace etcfs::fuse
