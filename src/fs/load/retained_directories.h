// RetainedDirectories: the entries of large directories whose lock this node has released. At the
// next grant, they are brought up to date instead of being read again. No member blocks.
#pragma once

#include <cstddef>
#include <map>
#include <optional>

#include "fs/cache/family.h"
#include "fs/store/family_contents.h"

namespace etcfs::fs {

class RetainedDirectories {
 public:
  struct Deps {
    FamilyContentsLoader& grants;
    std::size_t min_entries;
    const CacheLimits& limits;
  };
  explicit RetainedDirectories(const Deps& deps) : d_(deps) {}

  bool is_large(const FamilyState& fam) const {
    return fam.dir() && (!fam.names.complete() || fam.names.entries().size() >= d_.min_entries);
  }
  // At a release. Takes the entries of a large directory.
  void retain(FamilyState& fam);
  // At a grant. Returns the entries to `fam` if its log has all changes since they were retained.
  bool restore(FamilyState& fam);
  // For a directory that restore() could not serve: true if reading its changes from etcd is cheap.
  bool is_worth_comparing(Family f) const;
  std::optional<Directory::Saved> take(Family f);
  void expire();
  bool free_some() { return discards_.free_some(); }  // false if nothing was left to free

 private:
  struct Retained {
    Directory::Saved saved;
    Time released_at{};
  };

  void drop(Family f);

  const Deps d_;
  Discards discards_;
  std::map<Family, Retained> directories_;
  std::size_t entries_ = 0;
};

}  // namespace etcfs::fs
