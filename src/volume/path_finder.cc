#include "volume/path_finder.h"

#include "meta/schema/records.h"

namespace etcfs::volume {
namespace {

constexpr std::size_t kMaxDirectoryScans = 500;  // then one scan of all entries is cheaper
constexpr std::int64_t kPageKeys = 2000;

using KeyVisitor = std::function<Result<void>(const meta::KeyValue&)>;

meta::PagedRange pages_under(const std::string& prefix) {
  return meta::PagedRange({.key = prefix, .end = meta::prefix_end(prefix), .limit = kPageKeys});
}

Result<void> visit_pages(const KeyReader& read, meta::PagedRange pages, const KeyVisitor& visit) {
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, read(pages.request()));
    pages.advance(page);
    for (const meta::KeyValue& item : page.kvs) ETCFS_CHECK(visit(item));
  }
  return {};
}

}  // namespace

Result<void> for_each_key(const KeyReader& read, const std::string& prefix,
                          const KeyVisitor& visit) {
  return visit_pages(read, pages_under(prefix), visit);
}

Result<void> PathFinder::scan(meta::PagedRange pages) {
  return visit_pages(read_, std::move(pages), [this](const meta::KeyValue& item) -> Result<void> {
    const auto key = keys_.parse_dirent(item.key);
    const auto entry = meta::decode_dirent(item.value);
    if (key && entry && (entry->ino.is_directory() || wanted_.contains(entry->ino)))
      links_.try_emplace(entry->ino, NameLink{key->directory, key->name});
    return {};
  });
}

// A directory records its parent. A file does not, but most files stay where they were created.
Result<void> PathFinder::find_link(Ino ino) {
  std::optional<Ino> place = Ino(ino.family(), 0);
  if (ino.is_directory() || search_ == Search::kIntact) {
    ETCFS_TRY(const meta::RangeReply stored, read_({.key = keys_.inode(ino)}));
    const Result<meta::Inode> inode =
        stored.kvs.empty() ? Reason::kNotFound : meta::decode_inode(stored.kvs[0].value);
    if (search_ == Search::kIntact && (!inode || inode->nlink == 0)) return {};
    if (ino.is_directory()) place = inode ? std::optional(inode->parent) : std::nullopt;
  }
  const bool only_place = search_ == Search::kFirstPlace;
  if (place && (only_place || scanned_.size() < kMaxDirectoryScans) &&
      scanned_.insert(*place).second)
    ETCFS_CHECK(scan(pages_under(keys_.entries(*place))));
  if (links_.contains(ino) || only_place) return {};
  scanned_all_ = true;
  return scan(meta::PagedRange::of_families(keys_, "d", {.limit = kPageKeys}));
}

Result<std::optional<NameLink>> PathFinder::link_of(Ino ino) {
  if (!links_.contains(ino) && !scanned_all_) ETCFS_CHECK(find_link(ino));
  const auto link = links_.find(ino);
  return link == links_.end() ? std::nullopt : std::optional(link->second);
}

Result<std::string> PathFinder::path_of(Ino ino) {
  ETCFS_TRY(const WalkedPath path, try_walk_to_root(ino, [this](Ino at) { return link_of(at); }));
  return path.unnamed ? std::string() : path.text();
}

}  // namespace etcfs::volume
