// Damage: confines a damaged or missing record to its own file (docs/architecture/containment.md).
// The loader skips such an inode and lists a placeholder for such an entry.
// It also logs damaged file data. Only path_of() blocks.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>

#include "base/path_walk.h"
#include "fs/cache/family.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/store/record_reader.h"
#include "fs/types.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class Damage {
 public:
  struct Deps {
    const meta::Keys& keys;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    RemovedInodes& removed;
    MetadataCache& cache;
    std::int64_t load_page;
  };
  explicit Damage(const Deps& deps) : d_(deps) {}

  // Both report a record that does not decode or contradicts its key.
  std::optional<meta::Inode> decode_inode(Ino ino, std::string_view value);
  DirEntry decode_entry(Ino directory, const std::string& name, std::string_view value);
  // An entry names this inode, which is missing or has no links.
  void note_unusable(Ino ino);
  // Logs the key with the path of `ino`, or of `name` in that directory. Once per key.
  void report(const std::string& key, std::string_view problem, Ino ino, std::string name = {});
  // Counts a checksum mismatch, and logs it at most once an hour. `find_path` may block, and is for
  // a file that is not in the live tree.
  void report_data(Ino ino, std::string mismatch, std::function<std::string()> find_path = {});
  std::string path_of(Ino ino);  // blocks

  static bool is_placeholder(Ino ino) { return ino.family() == kRenameFamily; }
  bool affects(Ino ino) const { return is_placeholder(ino) || inodes_.contains(ino); }
  // Takes the place of an unusable inode in checks and replies. It is `gone`, and is never stored.
  static InodeRef substitute(const DirEntry& entry, Ino parent);

 private:
  std::optional<NameLink> cached_link(Ino ino) const;

  const Deps d_;
  std::set<Ino> inodes_;
  std::map<std::string, bool> reported_;              // by key; false: its path was not found
  std::set<std::pair<Ino, std::string>> mismatches_;  // logged in this hour
  Time forget_mismatches_at_{};
  rt::Mutex resolving_;
};

}  // namespace etcfs::fs
