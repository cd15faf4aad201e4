// PathFinder finds the paths of inodes by reading etcd, so it never waits for a lock.
#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>

#include "base/path_walk.h"
#include "meta/kv.h"
#include "meta/paged_range.h"
#include "meta/schema/keys.h"

namespace etcfs::volume {

using KeyReader = std::function<Result<meta::RangeReply>(const meta::RangeOp&)>;  // blocks

inline constexpr std::int64_t kKeysPerRead = 2000;

// Visits the keys under a prefix page by page.
Result<void> for_each_key(const KeyReader& read, const std::string& prefix,
                          const std::function<Result<void>(const meta::KeyValue&)>& visit);

class PathFinder {
 public:
  enum class Search {
    kIntact,      // an inode without a usable record has no name
    kDamaged,     // such an inode is searched for too
    kFirstPlace,  // the same, but only in one directory; see find_link()
  };
  struct Options {
    Search search = Search::kIntact;
    std::int64_t page_keys = kKeysPerRead;
    Family family_counter{};  // a hint for PagedRange
  };
  // `wanted` holds every inode whose name or path will be asked for. kFirstPlace does not need it.
  PathFinder(KeyReader read, const meta::Keys& keys, std::set<Ino> wanted, const Options& options)
      : read_(std::move(read)), keys_(keys), wanted_(std::move(wanted)), options_(options) {}

  // These block.
  Result<std::optional<NameLink>> link_of(Ino ino);
  // A path from the root of the filesystem; empty if the inode has no name.
  Result<std::string> path_of(Ino ino);

 private:
  Result<void> find_link(Ino ino);
  Result<void> scan(meta::PagedRange pages, bool keeps_directories, Ino until = {});

  const KeyReader read_;
  const meta::Keys& keys_;
  std::set<Ino> wanted_;
  const Options options_;
  std::map<Ino, NameLink> links_;  // of wanted inodes, and of some directories
  std::set<Ino> scanned_;          // directories
  bool scanned_all_ = false;
};

}  // namespace etcfs::volume
