// SimBackend models the size of etcd's bbolt file, without its contents.
//
// Versions are appended to leaves in the order of their revisions. A changed leaf is copied, needs
// adjacent pages, and frees its old ones only at the next commit. A leaf of up to four keys is
// never split, however large. A compaction proceeds in batches. It merges a leaf that is left with
// one key or a quarter of a page into its neighbour, and so copies that one too. The file shrinks
// only by defragmentation, and both sizes change only with a commit.
#pragma once

#include <cstdint>
#include <list>
#include <map>
#include <memory>
#include <string>
#include <vector>

namespace etcfs::sim {

class SimBackend {
 public:
  void append(const std::string& key, std::size_t value_bytes, std::int64_t revision, bool deleted);
  void compact(std::int64_t revision) { requested_ = revision; }
  void commit();  // with one batch of a compaction
  bool compacting() const { return cursor_ != leaves_.end() || requested_ > compacted_; }
  void defragment();

  std::uint64_t file_bytes() const { return free_.size() * kPageBytes; }
  std::uint64_t used_bytes() const { return used_pages_ * kPageBytes; }

 private:
  static constexpr std::size_t kPageBytes = 4096, kFixedPages = 5;
  struct Version {
    std::size_t bytes = 0;
    std::int64_t obsolete_at = INT64_MAX;
  };
  struct Pages {
    std::size_t first = 0, count = 0;
  };
  struct Leaf {
    std::vector<std::shared_ptr<Version>> versions;
    Pages pages;
    std::size_t bytes() const;
  };
  using Place = std::list<Leaf>::iterator;
  void compact_batch();
  void split_and_store(Place leaf);
  void store_appended();
  void store(Leaf& leaf);

  std::map<std::string, std::shared_ptr<Version>> newest_;
  std::vector<std::shared_ptr<Version>> appended_;
  std::list<Leaf> leaves_;
  Place cursor_ = leaves_.end();
  std::int64_t requested_ = 0, compacted_ = 0;
  std::string free_ = std::string(kFixedPages, 'u');  // 'f' for each free page
  std::vector<Pages> pending_;
  std::size_t used_pages_ = kFixedPages;
};

}  // namespace etcfs::sim
