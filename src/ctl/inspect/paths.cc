#include "ctl/inspect/paths.h"

#include <dirent.h>

#include <sstream>

#include "meta/schema/records.h"

namespace etcfs::ctl {
namespace {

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

volume::KeyReader reader_of(const Context& context) {
  return
      [&context](const meta::RangeOp& op) { return context.kv.range(op, {}, context.deadline()); };
}

Result<void> for_each_key(const Context& context, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit) {
  return volume::for_each_key(reader_of(context), prefix, visit);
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
    if (entry.type == DT_LNK)
      return Err(Reason::kNotFound, fmt::format("{} is a symbolic link", name));
    from = entry.ino;
  }
  return from;
}

Result<std::map<Ino, std::string>> paths_below(const Context& context, Ino top,
                                               const std::set<Ino>& inodes) {
  std::map<Ino, std::string> paths;
  if (inodes.empty()) return paths;
  std::set<Ino> wanted = inodes;
  wanted.insert(top);
  volume::PathFinder finder(reader_of(context), context.keys, std::move(wanted), {});
  ETCFS_TRY(const std::string base, finder.path_of(top));
  for (const Ino ino : inodes) {
    ETCFS_TRY(std::string path, finder.path_of(ino));
    if (top == kRootIno || ino == top || (!base.empty() && path.starts_with(base + "/")))
      paths.emplace(ino, std::move(path));
  }
  return paths;
}

}  // namespace etcfs::ctl
