// Which requests depend on a program's directory locks and shared memory.
#pragma once

#include <optional>

#include "fs/advisory/host/host_locks.h"
#include "fuse/request.h"

namespace etcfs::fuse {

// Nothing unless the request opens or changes something.
std::optional<fs::ProgramAccess> access_of(const Request& req);

}  // namespace etcfs::fuse
