// The reply to INIT, which chooses the features of a mount.
#pragma once

#include <cstdint>
#include <optional>

#include "fuse/protocol.h"
#include "fuse/session.h"

namespace etcfs::fuse {

// The 64 feature bits of an INIT message.
std::uint64_t init_flags(const fuse_init_in& in);
KernelFeatures features_of(const fuse_init_in& in);
// Has the features that we want and the kernel offered. Empty: the kernel's protocol does not fit.
std::optional<fuse_init_out> init_reply(const fuse_init_in& in, const SessionOptions& options);

// The whole request, for a successor of this process.
void keep_init(MemoryFile& memory, const std::byte* request, std::size_t bytes);

}  // namespace etcfs::fuse
