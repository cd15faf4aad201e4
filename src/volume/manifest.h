// A manifest is a tree of inodes, entries and extents in a table (docs/format/volumes.md). Its
// records have the keys and values that they would have in etcd.
#pragma once

#include <array>
#include <map>
#include <set>

#include "meta/schema/extent_records.h"
#include "meta/schema/keys.h"
#include "meta/schema/volumes.h"
#include "rt/pacer.h"
#include "volume/table.h"

namespace etcfs::volume {

// The keys of all manifests, whichever filesystem they describe.
const meta::Keys& manifest_keys();

// Add records in key order: entries, inodes, other records, extents. The lowest family must be
// that of the root directory.
class ManifestWriter {
 public:
  explicit ManifestWriter(ByteSink sink) : table_(std::move(sink)) {}

  Result<void> add(std::string_view key, std::string_view value) { return table_.add(key, value); }
  // Inodes must be added with this function, which collects their families.
  Result<void> add_inode(Ino ino, const meta::Inode& inode);
  // The same with the encoded form of `inode`.
  Result<void> add_inode(Ino ino, const meta::Inode& inode, std::string_view value);
  // Returns the size of the manifest.
  Result<std::uint64_t> finish();
  std::uint64_t families() const { return families_.size(); }

 private:
  TableWriter table_;
  std::set<Family> families_;
};

// All functions that return a Result may block, and return kCorrupt for damage.
class Manifest {
 public:
  struct Entry {
    Ino directory;
    std::string_view name;
    meta::Dirent dirent;
    std::uint64_t position = 0;  // in the table
  };
  using EntryVisitor = std::function<Result<bool>(const Entry&)>;  // returns whether to continue
  using InodeVisitor = std::function<Result<void>(Ino, meta::Inode)>;
  struct ExtentRecord {
    std::uint64_t position = 0;         // in the table
    std::vector<meta::Extent> extents;  // never empty
    std::uint64_t end() const { return extents.back().file_end(); }
  };
  using ExtentRecordRef = std::shared_ptr<const ExtentRecord>;

  static Result<std::unique_ptr<Manifest>> open(ByteSources copies, std::uint64_t size);
  static Result<std::unique_ptr<Manifest>> open(ByteSource source, std::uint64_t size) {
    return open(ByteSources{std::move(source)}, size);
  }

  // Those of the inodes, and those in which directories allocate. Ascending, and never empty.
  const std::vector<Family>& families() const { return families_; }
  Result<std::uint64_t> rank(Family family) const;  // its index in families()
  Ino root() const { return {families_.front(), 0}; }

  // Inodes without their external extents, which an ExtentCursor reads.
  Result<std::optional<meta::Inode>> stored_inode(Ino ino);
  Result<void> for_each_stored_inode(const InodeVisitor& visit);
  // The file's first x/ record from this position of the table on. Null if there is none.
  Result<ExtentRecordRef> extent_record(Ino ino, std::uint64_t position);

  // Inodes with all their extents in `extents`. There may be millions, so the daemon avoids these.
  Result<std::optional<meta::Inode>> inode(Ino ino);
  Result<void> for_each_inode(const InodeVisitor& visit);

  Result<std::optional<meta::Dirent>> entry(Ino directory, std::string_view name);
  // In the order of their names, without those before `position`.
  Result<void> list(Ino directory, const EntryVisitor& visit, std::uint64_t position = 0);
  Result<void> for_each_entry(const EntryVisitor& visit);
  // One path of each of these inodes, such as "/a/b", for messages. Reads all entries.
  std::map<Ino, std::string> paths_of(const std::set<Ino>& inodes);
  std::string path_of(Ino ino) { return paths_of({ino}).at(ino); }

  TableReader& table() { return *table_; }

 private:
  explicit Manifest(std::unique_ptr<TableReader> table) : table_(std::move(table)) {}
  Result<void> load_extents(Ino ino, meta::Inode& inode);
  Result<void> scan_entries(const std::string& prefix, const EntryVisitor& visit,
                            std::uint64_t position);

  const std::unique_ptr<TableReader> table_;
  std::vector<Family> families_;
  std::array<ExtentRecordRef, 8> decoded_;  // a cache, by position
  rt::Pacer pacer_;
};

// Moves the extents out of an inode that has too many, and returns its x/ records in the form that
// a filesystem with these features uses.
std::vector<std::pair<meta::RecordStart, std::string>> split_extents(meta::Inode& inode,
                                                                     std::uint64_t features = 0);

}  // namespace etcfs::volume
