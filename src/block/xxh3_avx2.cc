// This file is compiled with -mavx2. It must use no inline function that other files also use,
// because the linker could give them this file's copy.
#include "block/xxh3_avx2.h"

#define XXH_INLINE_ALL
#include <xxhash.h>

namespace etcfs::block {

std::uint64_t xxh3_avx2(const std::byte* bytes, std::size_t size) {
  return XXH3_64bits(bytes, size);
}

}  // namespace etcfs::block
