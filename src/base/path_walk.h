// Builds the path of an inode from any source of directory entries: etcd, a cache, a manifest or
// the image of a check. The source may be incomplete, damaged, or change during the walk.
#pragma once

#include <optional>
#include <set>
#include <string>

#include "base/ids.h"
#include "base/result.h"
#include "base/text.h"

namespace etcfs {

struct NameLink {  // one name of an inode
  Ino directory;
  std::string name;
};

struct WalkedPath {
  std::string names;  // each after a slash; empty for the root
  // Where the walk has ended before the root, because the source has no name or has a cycle.
  std::optional<Ino> unnamed;

  // Such as "/", "/a/b", or "<inode 7>/b" if the walk has not reached the root.
  std::string text() const {
    return unnamed ? unknown_path(*unnamed) + names : names.empty() ? "/" : names;
  }
};

// `rest` is empty or begins with a slash.
inline std::string path_below(const std::string& directory, const std::string& rest) {
  return directory == "/" && !rest.empty() ? rest : directory + rest;
}

// `link_of` takes an Ino and returns std::optional<NameLink>. It may block.
template <class Source>
WalkedPath walk_to_root(Ino ino, const Source& link_of, Ino root = kRootIno) {
  WalkedPath path;
  for (std::set<Ino> visited; ino != root;) {
    const std::optional<NameLink> link = visited.insert(ino).second ? link_of(ino) : std::nullopt;
    if (!link) return {std::move(path.names), ino};
    path.names.insert(0, '/' + link->name);
    ino = link->directory;
  }
  return path;
}

// The same for a source that can fail, and so returns Result<std::optional<NameLink>>.
template <class Source>
Result<WalkedPath> try_walk_to_root(Ino ino, const Source& link_of) {
  Result<void> outcome;
  WalkedPath path = walk_to_root(ino, [&](Ino at) -> std::optional<NameLink> {
    Result<std::optional<NameLink>> link = link_of(at);
    if (link) return std::move(*link);
    outcome = link.failure();
    return std::nullopt;
  });
  ETCFS_CHECK(outcome);
  return path;
}

}  // namespace etcfs
