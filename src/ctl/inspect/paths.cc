#include "ctl/inspect/paths.h"

#include <dirent.h>

#include <sstream>

#include "meta/paged_range.h"
#include "meta/schema/records.h"

namespace etcfs::ctl {
namespace {

constexpr std::size_t kMaxDirectoryScans = 500;  // then one scan of all entries is cheaper

Result<std::string> value_of(const Context& context, const std::string& key) {
  ETCFS_TRY(const meta::RangeReply reply, context.kv.range({.key = key}, {}, context.deadline()));
  if (reply.kvs.empty()) return Reason::kNotFound;
  return reply.kvs[0].value;
}

Result<meta::Inode> load_inode(const Context& context, Ino ino) {
  ETCFS_TRY(const std::string value, value_of(context, context.keys.inode(ino)));
  return meta::decode_inode(value);
}

}  // namespace

Result<void> for_each_key(const Context& context, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit) {
  meta::PagedRange pages({.key = prefix, .end = meta::prefix_end(prefix), .limit = 2000});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page,
              context.kv.range(pages.request(), {}, context.deadline()));
    pages.advance(page);
    for (const meta::KeyValue& item : page.kvs) ETCFS_CHECK(visit(item));
  }
  return {};
}

Result<Ino> resolve_path(const Context& context, Ino from, const std::string& path) {
  std::istringstream names(path);
  for (std::string name; std::getline(names, name, '/');) {
    if (name.empty() || name == ".") continue;
    if (!from.is_directory()) return Reason::kNotFound;
    if (name == "..") {
      ETCFS_TRY(const meta::Inode directory, load_inode(context, from));
      from = directory.parent;
      continue;
    }
    ETCFS_TRY(const std::string value, value_of(context, context.keys.dirent(from, name)));
    ETCFS_TRY(const meta::Dirent entry, meta::decode_dirent(value));
    if (entry.type == DT_LNK) return Reason::kNotFound;
    from = entry.ino;
  }
  return from;
}

Result<void> PathFinder::scan(const std::string& prefix) {
  if (!scanned_.insert(prefix).second) return {};
  return for_each_key(context_, prefix, [this](const meta::KeyValue& item) -> Result<void> {
    const auto key = context_.keys.parse_dirent(item.key);
    const auto entry = meta::decode_dirent(item.value);
    if (key && entry && (entry->ino.is_directory() || wanted_.contains(entry->ino)))
      links_.try_emplace(entry->ino, Link{key->directory, key->name});
    return {};
  });
}

// A file does not record its directory, but most files stay where they were created.
Result<void> PathFinder::find_link(Ino ino) {
  const std::string everything = context_.keys.all("d");
  if (links_.contains(ino) || scanned_.contains(everything)) return {};
  const auto inode = load_inode(context_, ino);
  if (!inode && inode.error() != Reason::kNotFound && inode.error() != Reason::kCorrupt)
    return inode.error();
  if (!inode || inode->nlink == 0) return {};
  if (scanned_.size() < kMaxDirectoryScans)
    ETCFS_CHECK(
        scan(context_.keys.entries(ino.is_directory() ? inode->parent : Ino(ino.family(), 0))));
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

}  // namespace etcfs::ctl
