// XXH3 for x86-64 CPUs with AVX2, where it is twice as fast as the library's portable function.
//
// The library's own dispatcher prefers AVX-512, which is no faster on 4 KiB. After such code, a
// Skylake Xeon runs the daemon and its clients about 20 % slower.
#pragma once

#include <cstddef>
#include <cstdint>

namespace etcfs::block {

std::uint64_t xxh3_avx2(const std::byte* bytes, std::size_t size);

}  // namespace etcfs::block
