#include "volume/path_finder.h"

#include "meta/schema/records.h"

namespace etcfs::volume {
namespace {

constexpr std::size_t kMaxDirectoryScans = 500;  // then one scan of all entries is cheaper

meta::PagedRange pages_under(const std::string& prefix, std::int64_t page_keys) {
  return meta::PagedRange({.key = prefix, .end = meta::prefix_end(prefix), .limit = page_keys});
}

}  // namespace

Result<void> for_each_key(const KeyReader& read, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit) {
  for (meta::PagedRange pages = pages_under(prefix, kKeysPerRead); !pages.done();) {
    ETCFS_TRY(const meta::RangeReply page, read(pages.request()));
    pages.advance(page);
    for (const meta::KeyValue& item : page.kvs) ETCFS_CHECK(visit(item));
  }
  return {};
}

Result<void> PathFinder::scan(meta::PagedRange pages, bool keeps_directories, Ino until) {
  while (!pages.done() && !links_.contains(until)) {
    ETCFS_TRY(const meta::RangeReply page, read_(pages.request()));
    pages.advance(page);
    for (const meta::KeyValue& item : page.kvs) {
      const auto key = keys_.parse_dirent(item.key);
      const auto entry = meta::decode_dirent(item.value);
      if (key && entry && entry->ino != Ino{} &&
          (wanted_.contains(entry->ino) || (keeps_directories && entry->ino.is_directory())))
        links_.try_emplace(entry->ino, NameLink{key->directory, key->name});
    }
  }
  return {};
}

// A directory records its parent. A file does not, but most files stay where they were created.
//
// A search for damage runs slowly and inside the daemon. It therefore reads all entries only for a
// name that is not in its place, and does not keep all directories then.
Result<void> PathFinder::find_link(Ino ino) {
  const bool intact = options_.search == Search::kIntact;
  if (intact && scanned_all_) return {};
  wanted_.insert(ino);
  std::optional<Ino> place = Ino(ino.family(), 0);
  if (ino.is_directory() || intact) {
    ETCFS_TRY(const meta::RangeReply stored, read_({.key = keys_.inode(ino)}));
    const Result<meta::Inode> inode =
        stored.kvs.empty() ? Reason::kNotFound : meta::decode_inode(stored.kvs[0].value);
    if (intact && (!inode || inode->nlink == 0)) return {};
    if (ino.is_directory()) place = inode ? std::optional(inode->parent) : std::nullopt;
  }
  const auto entries = [&] { return pages_under(keys_.entries(*place), options_.page_keys); };
  if (options_.search == Search::kFirstPlace)
    return place ? scan(entries(), /*keeps_directories=*/false, ino) : Result<void>();
  if (place && !(intact && scanned_.size() >= kMaxDirectoryScans) && scanned_.insert(*place).second)
    ETCFS_CHECK(scan(entries(), /*keeps_directories=*/true));
  if (links_.contains(ino) || std::exchange(scanned_all_, true)) return {};
  return scan(meta::PagedRange::of_families(keys_, "d", {.limit = options_.page_keys},
                                            options_.family_counter),
              /*keeps_directories=*/intact);
}

Result<std::optional<NameLink>> PathFinder::link_of(Ino ino) {
  if (!links_.contains(ino)) ETCFS_CHECK(find_link(ino));
  const auto link = links_.find(ino);
  return link == links_.end() ? std::nullopt : std::optional(link->second);
}

Result<std::string> PathFinder::path_of(Ino ino) {
  ETCFS_TRY(const WalkedPath path, try_walk_to_root(ino, [this](Ino at) { return link_of(at); }));
  return path.unnamed ? std::string() : path.text();
}

}  // namespace etcfs::volume
