#include "fuse/procfs/mappings.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <fstream>
#include <span>
#include <sstream>

#include "block/uring_files.h"
#include "fuse/protocol.h"
#include "input/mounts.h"

namespace etcfs::fuse {

// A line is "7f00-7f01 rw-s 00000000 00:2f 5678 /path", with a hexadecimal device.
std::vector<SharedMapping> writable_mappings(const std::string& device, std::int32_t process) {
  std::vector<SharedMapping> mappings;
  std::ifstream maps(fmt::format("/proc/{}/maps", process));
  for (std::string line; std::getline(maps, line);) {
    const std::size_t flags = line.find(' ') + 1;
    if (flags + 3 >= line.size() || line[flags + 1] != 'w' || line[flags + 3] != 's') continue;
    std::istringstream fields(line);
    SharedMapping mapping;
    std::string access, offset;
    unsigned major = 0, minor = 0;
    char separator = 0;
    fields >> std::hex >> mapping.begin >> separator >> mapping.end >> access >> offset >> major >>
        separator >> minor >> std::dec >> mapping.file.v;
    if (input::device_name(major, minor) == device) mappings.push_back(mapping);
  }
  return mappings;
}

// The file has a word for each page. Bit 63 says that the page is present, and bit 62 that it is
// being migrated.
bool lacks_pages(std::int32_t process, std::uint64_t begin, std::uint64_t end) {
  if (begin >= end) return false;
  const auto page = static_cast<std::uint64_t>(::getpagesize());
  std::vector<std::uint64_t> words((end - 1) / page + 1 - begin / page);
  const std::span bytes = std::as_writable_bytes(std::span(words));
  const block::Fd map(
      ::open(fmt::format("/proc/{}/pagemap", process).c_str(), O_RDONLY | O_CLOEXEC));
  const auto offset = static_cast<off_t>(begin / page * sizeof(std::uint64_t));
  return ::pread(map.get(), bytes.data(), bytes.size(), offset) == std::ssize(bytes) &&
         std::ranges::any_of(words, [](std::uint64_t word) { return word >> 62 == 0; });
}

}  // namespace etcfs::fuse
