#include "cluster/scrub/scan.h"

#include <fmt/format.h>

#include "check/check.h"
#include "meta/schema/extent_records.h"
#include "meta/schema/usage.h"
#include "rt/rt.h"

namespace etcfs::cluster::scrub {
namespace {

using meta::ScrubStage;
constexpr std::int64_t kCountPage = 10'000;
constexpr std::size_t kUnitsPerExtent = 2;  // see rt::Pacer; the checks decode each record again

// Finds a part of a file that no x/ record accounts for. It may be a hole, or its record may have
// been lost. A chunk record accounts for its chunk, and a range record for the blocks from its
// start to its last extent.
class GapFinder {
 public:
  void add(meta::RecordStart start, const std::vector<meta::Extent>& record) {
    if (record.empty()) return;
    found_ = found_ || (start.block < known_ ? last_end_ : known_) < start.block;
    known_ = last_end_ = record.back().file_end();
    if (!start.is_range) known_ = std::max(known_, start.block + (1U << meta::kExtentChunkShift));
  }
  bool found(std::uint64_t size) const { return found_ || known_ < blocks_of(size); }

 private:
  std::uint64_t last_end_ = 0;
  std::uint64_t known_ = 0;  // file blocks that the records so far account for
  bool found_ = false;
};

Family counter_value(const Records& counter) {
  if (counter.empty()) return {};
  return std::min(meta::decode_family_counter(counter[0].value).value_or({}),
                  Ino{UINT64_MAX}.family());
}

}  // namespace

Result<void> Scan::run() {
  ETCFS_CHECK(report_.verify({{keys_.super()}, {keys_.family_counter()}, {keys_.inode(kRootIno)}},
                             {Code::kRecordCorrupt, Code::kSuperMissing, Code::kSuperUnsupported,
                              Code::kCounterMissing, Code::kRootMissing}));
  if (const auto loaded = blocks_.load_super(); !loaded)
    return loaded.error() == Reason::kCorrupt && !report_.empty() ? Result<void>() : loaded;
  history_.start();
  ETCFS_TRY(const meta::RangeReply counter, job_.read({keys_.family_counter()}));
  counter_ = counter.kvs;
  resumed_ = mode_ == Mode::kResumable && job_.pass().base != Revision{};
  ETCFS_CHECK(resumed_ ? resume() : begin());
  if (incomplete_) return {};
  ETCFS_CHECK(volumes_.find_new_volumes(base_));

  ETCFS_CHECK(sweep(ScrubStage::kInodes, "i", &Scan::check_inodes));
  ETCFS_CHECK(sweep(ScrubStage::kEntries, "d", &Scan::check_entries));
  ETCFS_CHECK(checkpoint(ScrubStage::kRecords, {}));
  ETCFS_CHECK(job_.sweep(
      job_.families("x", family_end_, {.keys_only = true}),
      [this](const Records& page) { return check_extent_keys(without_new_volumes(page)); }));
  ETCFS_CHECK(add_new_volumes());
  ETCFS_CHECK(records_.run(base_));
  ETCFS_CHECK(blocks_.audit(base_, family_end_,
                            [this](Family family) { return !volumes_.is_new(family); }));
  ETCFS_CHECK(volumes_.audit(base_, !resumed_));
  return links_.audit(job_, base_, report_);
}

const ChunkBits& Scan::leaks() const {
  static const ChunkBits none;
  return incomplete_ ? none : blocks_.leaks();
}

std::string Scan::doubt() const {
  if (!report_.empty() || blocks_.had_suspects()) return "a damaged or missing record may own them";
  if (gap_in_ != Ino{})
    return fmt::format("inode {} has a large hole or has lost an extent record", gap_in_.v);
  return {};
}

// Leaves out the families that are reserved later, so that the scan does not chase new files.
Result<void> Scan::begin() {
  for (;;) {
    family_end_ = counter_value(counter_);
    std::vector<meta::RangeOp> ops{{keys_.family_counter()}};
    for (const char* kind : {"d", "i", "x"})
      ops.push_back({.key = family_bound(keys_, kind, family_end_),
                     .end = meta::prefix_end(keys_.all(kind)),
                     .count_only = true});
    ETCFS_TRY(const meta::RangeReply reply, job_.snapshot(ops));
    base_ = reply.revision;
    counter_ = reply.kvs;
    if (reply.count == std::ssize(counter_)) break;
    if (counter_value(counter_) == family_end_) {  // the counter is damaged
      family_end_ = {};
      break;
    }
    ETCFS_CHECK(job_.pace());
  }
  if (mode_ == Mode::kVerifying) return {};
  ETCFS_CHECK(count_inodes());
  job_.pass().base = base_;
  job_.pass().family_end = family_end_;
  return {};
}

Result<void> Scan::resume() {
  base_ = job_.pass().base;
  family_end_ = job_.pass().family_end;
  const auto replayed = job_.replay([this](const meta::ScrubFact& fact) { apply(fact); });
  if (!replayed && replayed.error() != Reason::kCorrupt) return replayed;
  if (!replayed) incomplete_ = job_.pass().suspect = true;
  return {};
}

Result<void> Scan::count_inodes() {
  std::int64_t inodes = 0;
  auto pages = job_.families("i", family_end_, {.limit = kCountPage, .count_only = true});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, job_.read(pages.request()));
    pages.advance(page);
    inodes += page.count;
    ETCFS_CHECK(job_.pace());
  }
  job_.pass().inodes = static_cast<std::uint64_t>(inodes);
  return {};
}

Result<void> Scan::sweep(ScrubStage stage, std::string_view kind,
                         Result<void> (Scan::*visit)(const Records&)) {
  const meta::ScrubPass& pass = job_.pass();
  if (resumed_ && pass.stage > stage) return {};
  const std::string from = resumed_ && pass.stage == stage ? pass.cursor : std::string();
  return job_.sweep(job_.families(kind, family_end_, {from}),
                    [&](const Records& page) -> Result<void> {
                      if (const Records rest = without_new_volumes(page); !rest.empty())
                        ETCFS_CHECK((this->*visit)(rest));
                      return checkpoint(stage, page.back().key + '\0');
                    });
}

Records Scan::without_new_volumes(const Records& page) {
  Records rest;
  for (const meta::KeyValue& kv : page)
    if (volumes_.is_new(owner_of(keys_, kv.key).family()))
      volumes_.check_skipped(kv);
    else
      rest.push_back(kv);
  return rest;
}

// A restore moves blocks from a file to a new volume while their bits stay 1. If the scan has read
// that file after the move, the volume exists by now, or the blocks have been freed.
Result<void> Scan::add_new_volumes() {
  ETCFS_TRY(const auto ranges, volumes_.find_new_volumes(base_));
  for (const auto [first, end] : ranges)
    ETCFS_CHECK(job_.sweep(job_.families("i", end, {keys_.family_inodes(first)}),
                           [this](const Records& page) -> Result<void> {
                             for (const meta::KeyValue& kv : page) {
                               const auto inode = meta::decode_inode(kv.value);
                               if (inode && keys_.parse_inode(kv.key))
                                 ETCFS_CHECK(add_file(kv, *inode));
                               else
                                 incomplete_ = true;
                             }
                             return {};
                           }));
  return {};
}

Result<void> Scan::checkpoint(ScrubStage stage, std::string cursor) {
  if (mode_ == Mode::kVerifying) return {};
  if (!report_.empty()) job_.pass().suspect = true;
  return job_.checkpoint(stage, std::move(cursor));
}

void Scan::learn(const meta::ScrubFact& fact) {
  if (mode_ == Mode::kResumable) job_.note(fact);
  apply(fact);
}

void Scan::apply(const meta::ScrubFact& fact) {
  if (fact.kind == meta::ScrubFact::kBlocks)
    blocks_.refer({fact.values[0], fact.values[1]});
  else
    links_.apply(fact);
}

Result<void> Scan::check_inodes(const Records& page) {
  Records records = counter_;
  records.insert(records.end(), last_directory_.begin(), last_directory_.end());
  records.insert(records.end(), page.begin(), page.end());
  for (const check::Finding& finding :
       check_records(keys_, records,
                     {Code::kRecordCorrupt, Code::kKeyUnknown, Code::kInodeShape, Code::kRootParent,
                      Code::kBirthFamily, Code::kBirthBound, Code::kFamilyBeyondCounter,
                      Code::kExtentsShape, Code::kExtentsOverlap, Code::kExtentBeyondSize})) {
    if (finding.code != Code::kBirthBound && finding.code != Code::kFamilyBeyondCounter) {
      report_.add(finding);
      continue;
    }
    // The counter and the directory are older than the page.
    const Ino directory(owner_of(keys_, finding.key).family(), 0);
    ETCFS_CHECK(report_.verify({{keys_.family_counter()}, {keys_.inode(directory)}, {finding.key}},
                               {finding.code}));
  }
  for (const meta::KeyValue& kv : page) {
    const auto ino = keys_.parse_inode(kv.key);
    if (!ino) continue;
    const meta::Inode inode = meta::decode_inode(kv.value).value_or({});
    learn(LinkTable::inode_fact(*ino, inode, kv.mod_revision > base_));
    volumes_.count_inode(*ino, inode);
    ETCFS_CHECK(add_file(kv, inode));
    if (ino->is_directory()) last_directory_ = {kv};
  }
  // A directory in which files are being created would make each of them a suspect.
  if (page.back().create_revision > base_) last_directory_.clear();
  return {};
}

Result<void> Scan::add_file(const meta::KeyValue& kv, const meta::Inode& inode) {
  sum_blocks_.clear();
  return inode.external_extents ? check_large_file(owner_of(keys_, kv.key))
                                : add_extents(kv.key, inode.volume, inode.extents);
}

Result<void> Scan::add_extents(const std::string& key, VolumeId volume,
                               const std::vector<meta::Extent>& extents) {
  if (extents.empty()) return {};
  volumes_.count(volume, meta::extent_usage(extents));
  const bool is_new = volumes_.is_new(owner_of(keys_, key).family());
  for (const meta::Extent& e : extents) {
    job_.pacer().step(kUnitsPerExtent);
    meta::DeviceRange sums = e.sum_range();
    if (e.owns_sum_block() && !sum_blocks_.emplace(e.sum_end(), sums.block).second) sums = {};
    sum_blocks_.erase(sum_blocks_.begin(), sum_blocks_.lower_bound({e.file_block, 0}));
    for (const meta::DeviceRange range : {{e.device_block, e.blocks}, sums}) {
      if (range.blocks == 0) continue;
      ETCFS_CHECK(blocks_.check_place(key, range));
      if (e.borrowed()) continue;
      if (is_new)
        blocks_.refer_again(range);
      else
        learn({meta::ScrubFact::kBlocks, {range.block, range.blocks}});
    }
  }
  return job_.spill_facts();
}

// Extents move between the records of a file, so all of these are read at one revision. Every such
// change rewrites the inode: while that is unchanged, a newer revision shows the same file.
Result<void> Scan::check_large_file(Ino ino) {
  ETCFS_CHECK(job_.pace());
  ETCFS_TRY(const meta::RangeReply head, job_.read({keys_.inode(ino)}));
  if (head.kvs.empty()) return {};
  const meta::KeyValue& record = head.kvs[0];
  const auto inode = meta::decode_inode(record.value);
  if (!inode) incomplete_ = true;
  if (!inode) return {};
  ETCFS_CHECK(add_extents(record.key, inode->volume, inode->extents));
  if (!inode->external_extents) return {};

  meta::RangeOp op = under(keys_.extents_of(ino));
  op.limit = kExtentPage;
  Revision at = head.revision;
  std::optional<meta::KeyValue> previous;
  GapFinder gaps;
  std::uint64_t blocks = 0;
  bool decoded = true;
  for (meta::PagedRange pages(op); !pages.done();) {
    const auto page = job_.read(pages.request(), at);
    if (!page) {
      if (page.error() != Reason::kCompacted) return page.error();
      ETCFS_TRY(const meta::RangeReply again, job_.read({record.key}));
      at = again.revision;
      if (!again.kvs.empty() && again.kvs[0].mod_revision == record.mod_revision) continue;
      incomplete_ = true;
      return {};
    }
    pages.advance(*page);
    pages.fit_limit(*page);
    for (const meta::KeyValue& kv : page->kvs) {
      Records records{record, kv};
      if (previous) records.insert(records.begin() + 1, *previous);
      for (const check::Finding& finding :
           check_records(keys_, records,
                         {Code::kRecordCorrupt, Code::kExtentsShape, Code::kExtentsOverlap,
                          Code::kExtentBeyondSize}))
        report_.add(finding);
      const std::vector<meta::Extent> extents = extents_in(keys_, kv);
      blocks += meta::count_blocks(extents);
      decoded = decoded && !extents.empty();
      gaps.add(meta::record_start(kv.key), extents);
      ETCFS_CHECK(add_extents(kv.key, inode->volume, extents));
      previous = kv;
    }
    ETCFS_CHECK(job_.pace());
  }
  if (gaps.found(inode->size)) gap_in_ = ino;
  if (previous && decoded)
    if (const auto wrong = check::check_block_count(record.key, *inode, blocks))
      report_.add(*wrong);
  return previous ? Result<void>()
                  : report_.verify({{keys_.super()}, {record.key}, op}, {Code::kExtentsMissing});
}

Result<void> Scan::check_entries(const Records& page) {
  for (const meta::KeyValue& kv : page) {
    const auto key = keys_.parse_dirent(kv.key);
    const auto entry = meta::decode_dirent(kv.value);
    if (key) volumes_.count_entry(key->directory, key->name);
    if (!key || !entry) {
      ETCFS_CHECK(report_.verify({{kv.key}}, {Code::kKeyUnknown, Code::kRecordCorrupt}));
      continue;
    }
    if (kv.mod_revision <= base_) {
      learn(LinkTable::link_fact(key->directory, entry->ino));
      check_cookie(key->directory, entry->cookie, kv.key);
    } else if (mode_ == Mode::kResumable) {
      continue;
    }
    if (links_.agrees(key->directory, *entry)) continue;
    ETCFS_TRY(const meta::RangeReply now,
              job_.snapshot({{kv.key}, {keys_.inode(key->directory)}, {keys_.inode(entry->ino)}}));
    ETCFS_CHECK(job_.pace());
    // An entry that was replaced names an inode that is not among these records.
    if (now.kvs.empty() || now.kvs[0].key != kv.key || now.kvs[0].value != kv.value) continue;
    for (const check::Finding& finding :
         check_records(keys_, now.kvs,
                       {Code::kEntryWithoutInode, Code::kEntryNoDirectory, Code::kEntryType,
                        Code::kCookieRange, Code::kRootHasEntry, Code::kDirectoryParent}))
      report_.add(finding);
  }
  return {};
}

void Scan::check_cookie(Ino directory, std::uint64_t cookie, const std::string& key) {
  if (std::exchange(cookie_directory_, directory) != directory) cookies_.clear();
  auto seen = cookies_[cookie / 64][cookie % 64];
  if (seen)
    report_.add({Code::kCookieDuplicate, key, fmt::format("another entry has cookie {}", cookie)});
  seen = true;
}

Result<void> Scan::check_extent_keys(const Records& page) {
  for (const meta::KeyValue& kv : page) {
    const Ino ino = owner_of(keys_, kv.key);
    if (kv.mod_revision > base_ || links_.has_external_extents(ino)) continue;
    ETCFS_CHECK(report_.verify({{kv.key}, {keys_.inode(ino)}},
                               {Code::kKeyUnknown, Code::kRecordCorrupt, Code::kExtentsWithoutInode,
                                Code::kExtentsShape}));
  }
  return {};
}

}  // namespace etcfs::cluster::scrub
