#include "volume/listings/root_files.h"

#include <sys/stat.h>

#include <algorithm>

namespace etcfs::volume {
namespace {

constexpr std::size_t kReadsPerVolume = 3, kVolumesPerRead = 16;

// `inodes` has the first ones that were created in the directory. Damaged records are left out, so
// that they do not hide the other volumes.
Result<meta::RootFiles> root_files_of(const Catalog& catalog, const meta::RangeReply& entries,
                                      const meta::RangeReply& inodes) {
  meta::RootFiles root{.more = entries.more};
  for (const meta::KeyValue& stored : entries.kvs) {
    const meta::Dirent entry = meta::decode_dirent(stored.value).value_or({});
    if (entry.type != S_IFREG >> 12) continue;
    const std::string key = catalog.tree_keys().inode(entry.ino);
    const auto known = std::ranges::find(inodes.kvs, key, &meta::KeyValue::key);
    ETCFS_TRY(const auto record, known != inodes.kvs.end()
                                     ? Result<std::optional<meta::KeyValue>>(std::optional(*known))
                                     : catalog.get(key, entries.revision));
    if (const auto inode = meta::decode_inode(record ? record->value : ""); record && inode)
      root.sizes.emplace_back(stored.key.substr(stored.key.rfind('/') + 1), inode->size);
  }
  return root;
}

}  // namespace

Result<void> add_root_files(const Catalog& catalog, std::size_t txn_ops,
                            std::span<meta::VolumeInfo> volumes) {
  const meta::Keys& keys = catalog.tree_keys();
  while (!volumes.empty()) {
    const auto batch =
        volumes.first(std::min({volumes.size(), kVolumesPerRead, txn_ops / kReadsPerVolume}));
    volumes = volumes.subspan(batch.size());
    std::vector<meta::KvOp> reads;
    for (const meta::VolumeInfo& volume : batch) {
      const Ino root(volume.id, 0);
      const std::string names = keys.dirent(root, "");
      reads.emplace_back(meta::RangeOp{names, meta::prefix_end(names), meta::RootFiles::kMaxNames});
      reads.emplace_back(meta::RangeOp{keys.inode(root),
                                       keys.inode(Ino(volume.id, meta::RootFiles::kMaxNames + 1))});
      reads.emplace_back(meta::RangeOp{catalog.keys().job(meta::JobKind::kReclaim, volume.id)});
    }
    ETCFS_TRY(auto replies, catalog.read_each(std::move(reads)));
    for (auto next = replies.begin(); meta::VolumeInfo & volume : batch) {
      const meta::RangeReply &entries = *next++, &inodes = *next++, &reclaim = *next++;
      volume.root.emplace();
      if (volume.removing) continue;
      if (!reclaim.kvs.empty()) return Reason::kCompacted;
      if (inodes.kvs.empty()) {
        const auto record = catalog.volume(volume.id);
        if (!record && record.error() == Reason::kNotFound) return Reason::kCompacted;
      }
      ETCFS_TRY(volume.root, root_files_of(catalog, entries, inodes));
    }
  }
  return {};
}

}  // namespace etcfs::volume
