// The newest complete metadata backup, from the backup/ keys.
#pragma once

#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::volume {

// When its file was written, in seconds since 1970; 0 if there is none. Blocks.
Result<std::uint64_t> last_backup(meta::Kv& kv, const meta::Keys& keys, Time deadline);

}  // namespace etcfs::volume
