#include "volume/last_backup.h"

#include <algorithm>

#include "meta/schema/volumes.h"

namespace etcfs::volume {

Result<std::uint64_t> last_backup(meta::Kv& kv, const meta::Keys& keys, Time deadline) {
  const std::string prefix = keys.all("backup");
  ETCFS_TRY(const auto reply, kv.range({prefix, meta::prefix_end(prefix)}, {}, deadline));
  std::uint64_t newest = 0;
  for (const meta::KeyValue& stored : reply.kvs)
    newest = std::max(newest, meta::decode_number(stored.value).value_or(0));
  return newest;
}

}  // namespace etcfs::volume
