// RecordLayout decides which x/ records hold a file's extents. It splits large records and merges
// small ones, so that a small change rewrites few bytes. It does no I/O.
#pragma once

#include <set>
#include <span>

#include "fs/file/extent_map.h"
#include "meta/schema/extent_records.h"

namespace etcfs::fs {

using RecordStarts = std::set<meta::RecordStart>;

class RecordLayout {
 public:
  // What one transaction must store. The two sets are disjoint.
  struct Writes {
    RecordStarts put, erased;
    std::size_t keys() const { return put.size() + erased.size(); }
  };

  // `stored` lists the records that exist. The members keep it current.
  RecordLayout(const Extents& extents, RecordStarts& stored) : extents_(extents), stored_(stored) {}

  std::span<const meta::Extent> extents_of(meta::RecordStart record) const;
  // The records that a change of [block, block + blocks) can alter or create.
  RecordStarts touched_by(std::uint64_t block, std::uint64_t blocks) const;

  // Returns the writes for records whose extents have changed: at most one key each.
  Writes update(const RecordStarts& changed);
  // Turns the records that are put into range records of a bounded size, as far as `max_keys`
  // allows. Returns those that need another transaction.
  RecordStarts balance(Writes& writes, std::size_t max_keys);
  // Moves the last records into one, which is a range record at or after `first_block`.
  Writes merge_tail(std::uint64_t first_block, std::size_t max_keys);

 private:
  bool split(meta::RecordStart record, Writes& writes, std::size_t max_keys);
  bool merge(meta::RecordStart first, meta::RecordStart second, Writes& writes);
  void add(meta::RecordStart record, Writes& writes);
  void remove(meta::RecordStart record, Writes& writes);

  const Extents& extents_;
  RecordStarts& stored_;
  RecordStarts created_;  // by this object, so etcd has no key to delete
};

}  // namespace etcfs::fs
