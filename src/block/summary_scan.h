// Reads the summaries of all arenas (arena/<n>) in pages, none of which holds the event loop or
// etcd for long.
#pragma once

#include <functional>

#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::block {

struct SummaryScan {
  static constexpr std::uint32_t kPageArenas = 2048;

  std::function<Result<meta::RangeReply>(const meta::RangeOp&, Revision at)> read;
  std::function<void(ArenaNo, const meta::KeyValue&)> visit;
  Revision at;     // 0: the newest
  Revision since;  // omits older records
};

// Returns the revision that it has read. Blocks.
Result<Revision> scan_summaries(const meta::Keys& keys, const SummaryScan& scan);

}  // namespace etcfs::block
