#include "cluster/scrub/links.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>

#include "meta/schema/volume_keys.h"
#include "rt/rt.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::uint64_t kTypeMask = 15, kChanged = 16, kExternal = 32;
constexpr std::size_t kRowsPerYield = 4096;

template <class T>
T* row_of(std::deque<T>& rows, Ino ino) {
  const auto it =
      std::partition_point(rows.begin(), rows.end(), [ino](const T& row) { return row.ino < ino; });
  return it != rows.end() && it->ino == ino ? &*it : nullptr;
}

// Reports the suspects whose key has not been written since `base`. The root of a removed volume
// has no entry.
Result<void> report_unchanged(Job& job, Revision base,
                              const std::map<std::string, check::Finding>& suspects,
                              Report& report) {
  if (suspects.empty()) return {};
  std::vector<meta::RangeOp> ops;
  std::map<std::string, std::string> reclaim_jobs;  // by the suspect that each would explain
  for (const auto& [key, finding] : suspects) {
    ops.push_back({.key = key, .keys_only = true});
    const Ino ino = owner_of(job.keys(), key);
    if (finding.code != Code::kInodeWithoutEntry || !ino.is_directory()) continue;
    reclaim_jobs[key] = meta::VolumeKeys(job.keys()).job(meta::JobKind::kReclaim, ino.family());
    ops.push_back({.key = reclaim_jobs[key], .keys_only = true});
  }
  ETCFS_TRY(const meta::RangeReply reply, job.snapshot(ops));
  for (const meta::KeyValue& kv : reply.kvs) {
    if (!suspects.contains(kv.key) ||
        std::ranges::count(reply.kvs, reclaim_jobs[kv.key], &meta::KeyValue::key) > 0)
      continue;
    if (kv.mod_revision <= base) report.add(suspects.at(kv.key));
  }
  return job.pace();
}

}  // namespace

meta::ScrubFact LinkTable::inode_fact(Ino ino, const meta::Inode& inode, bool changed) {
  const std::uint64_t flags = (inode.mode >> 12 & kTypeMask) | (changed ? kChanged : 0) |
                              (inode.external_extents ? kExternal : 0);
  return {meta::ScrubFact::kInode, {ino.v, flags, inode.nlink, inode.parent.v, inode.next_cookie}};
}

meta::ScrubFact LinkTable::link_fact(Ino directory, Ino target) {
  return {meta::ScrubFact::kLink, {target.v, directory.v}};
}

void LinkTable::apply(const meta::ScrubFact& fact) {
  const Ino ino{fact.values[0]};
  if (fact.kind == meta::ScrubFact::kLink) {
    Row* row = row_of(rows_, ino);
    if (row == nullptr || ino == kRootIno) return;
    ++row->entries;
    if (!ino.is_directory()) return;
    if (Directory* parent = row_of(directories_, Ino{fact.values[1]})) ++parent->subdirectories;
  } else if (rows_.empty() || rows_.back().ino < ino) {
    const std::uint64_t flags = fact.values[1];
    rows_.push_back({.ino = ino,
                     .nlink = static_cast<std::uint32_t>(fact.values[2]),
                     .type = static_cast<std::uint8_t>(flags & kTypeMask),
                     .changed = (flags & kChanged) != 0,
                     .external = (flags & kExternal) != 0});
    if (ino.is_directory()) directories_.push_back({ino, Ino{fact.values[3]}, fact.values[4]});
  }
}

void LinkTable::mark_orphan(Ino ino) {
  if (Row* row = row_of(rows_, ino)) row->orphan = true;
}

bool LinkTable::agrees(Ino directory, const meta::Dirent& entry) {
  const Directory* parent = row_of(directories_, directory);
  const Row* target = row_of(rows_, entry.ino);
  return parent != nullptr && target != nullptr && entry.ino != kRootIno &&
         target->type == entry.type && entry.cookie >= meta::kFirstCookie &&
         entry.cookie < parent->next_cookie &&
         (!entry.ino.is_directory() || row_of(directories_, entry.ino)->parent == directory);
}

bool LinkTable::has_external_extents(Ino ino) {
  const Row* row = row_of(rows_, ino);
  return row != nullptr && row->external;
}

std::optional<check::Finding> LinkTable::mismatch(const meta::Keys& keys, const Row& row) {
  if (row.changed || row.type == 0 || (row.orphan && row.entries == 0)) return std::nullopt;
  const bool directory = row.ino.is_directory();
  const std::uint32_t expected =
      directory ? 2 + row_of(directories_, row.ino)->subdirectories : row.entries;
  const auto finding = [&](Code code) {
    return check::Finding{code, row.orphan ? keys.orphan(row.ino) : keys.inode(row.ino),
                          fmt::format("nlink is {}, counted {}; entries that name it: {}",
                                      row.nlink, expected, row.entries)};
  };
  if (row.orphan) return finding(Code::kOrphanLinked);
  if (row.entries == 0 && row.ino != kRootIno) return finding(Code::kInodeWithoutEntry);
  if (directory && row.entries > 1) return finding(Code::kDirectoryTwice);
  if (row.nlink != expected) return finding(Code::kLinkCount);
  return std::nullopt;
}

Result<void> LinkTable::audit(Job& job, Revision base, Report& report) {
  std::map<std::string, check::Finding> suspects;
  std::size_t visited = 0;
  for (const Row& row : rows_) {
    if (++visited % kRowsPerYield == 0) rt::yield_to_all();
    if (auto finding = mismatch(job.keys(), row))
      suspects.emplace(job.keys().inode(row.ino), std::move(*finding));
    if (suspects.size() == kBatch)
      ETCFS_CHECK(report_unchanged(job, base, std::exchange(suspects, {}), report));
  }
  check_cycles(job.keys(), report);
  return report_unchanged(job, base, suspects, report);
}

// Unchanged records all existed when the scan began, so a cycle among them is real.
void LinkTable::check_cycles(const meta::Keys& keys, Report& report) {
  std::uint32_t walk = 0;
  for (Directory& start : directories_) {
    if (++walk % kRowsPerYield == 0) rt::yield_to_all();
    Directory* at = &start;
    while (at != nullptr && at->walk == 0 && at->ino != kRootIno &&
           !row_of(rows_, at->ino)->changed) {
      at->walk = walk;
      at = row_of(directories_, at->parent);
    }
    if (at != nullptr && at->walk == walk)
      report.add({Code::kDirectoryCycle, keys.inode(at->ino), "the directory is its own ancestor"});
  }
}

}  // namespace etcfs::cluster::scrub
