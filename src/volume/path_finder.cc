#include "volume/path_finder.h"

#include "meta/paged_range.h"
#include "meta/schema/records.h"

namespace etcfs::volume {
namespace {

constexpr std::size_t kMaxDirectoryScans = 500;  // then one scan of all entries is cheaper

}  // namespace

Result<void> for_each_key(const KeyReader& read, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit) {
  meta::PagedRange pages({.key = prefix, .end = meta::prefix_end(prefix), .limit = 2000});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, read(pages.request()));
    pages.advance(page);
    for (const meta::KeyValue& item : page.kvs) ETCFS_CHECK(visit(item));
  }
  return {};
}

Result<void> PathFinder::scan(const std::string& prefix) {
  if (!scanned_.insert(prefix).second) return {};
  return for_each_key(read_, prefix, [this](const meta::KeyValue& item) -> Result<void> {
    const auto key = keys_.parse_dirent(item.key);
    const auto entry = meta::decode_dirent(item.value);
    if (key && entry && (entry->ino.is_directory() || wanted_.contains(entry->ino)))
      links_.try_emplace(entry->ino, Link{key->directory, key->name});
    return {};
  });
}

// A file does not record its directory, but most files stay where they were created.
Result<void> PathFinder::find_link(Ino ino) {
  const std::string everything = keys_.all("d");
  if (links_.contains(ino) || scanned_.contains(everything)) return {};
  ETCFS_TRY(const meta::RangeReply stored, read_({.key = keys_.inode(ino)}));
  if (stored.kvs.empty()) return {};
  const auto inode = meta::decode_inode(stored.kvs[0].value);
  if (!inode || inode->nlink == 0) return {};
  if (scanned_.size() < kMaxDirectoryScans)
    ETCFS_CHECK(scan(keys_.entries(ino.is_directory() ? inode->parent : Ino(ino.family(), 0))));
  return links_.contains(ino) ? Result<void>() : scan(everything);
}

Result<std::string> PathFinder::path_of(Ino ino) {
  std::string path;
  std::set<Ino> visited;  // renames between two reads can fake a cycle
  while (ino != kRootIno) {
    ETCFS_CHECK(find_link(ino));
    const auto link = links_.find(ino);
    if (link == links_.end() || !visited.insert(ino).second) return std::string();
    path.insert(0, "/" + link->second.name);
    ino = link->second.directory;
  }
  return path.empty() ? std::string("/") : path;
}

}  // namespace etcfs::volume
