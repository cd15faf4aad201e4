#include "fs/store/family_contents.h"

#include <algorithm>
#include <iterator>

namespace etcfs::fs {
namespace {

using cluster::FileModes;
using meta::FileRange;
using meta::LockMode;

enum Tag { kInodes, kEntries, kOpenReferences, kAdvisoryLocks, kFirstInodes };

constexpr std::size_t kMaxInodeReads = 8;

// Too many ranges are replaced by one that includes the gaps between them.
std::vector<FileRange> newly_locked(const FileModes& before, const FileModes& after) {
  const auto is_new = [](LockMode had, LockMode has) {
    return had == LockMode::kNone && has != LockMode::kNone ? LockMode::kShared : LockMode::kNone;
  };
  std::vector<FileRange> ranges = FileModes::combine(before, after, is_new).ranges();
  if (ranges.size() > kMaxInodeReads) {
    ranges.front().last = ranges.back().last;
    ranges.resize(1);
  }
  return ranges;
}

bool any_upgraded(const FileModes& before, const FileModes& after) {
  return !FileModes::every(before, after, [](LockMode had, LockMode has) {
    return had != LockMode::kShared || has != LockMode::kExclusive;
  });
}

}  // namespace

std::vector<cluster::GrantLoader::Read> FamilyContentsLoader::reads(
    Family family, const cluster::LockModes& before, const cluster::LockModes& after,
    std::int64_t limit) const {
  std::vector<Read> out;
  if (family == kRenameFamily) return out;  // this lock covers no records
  const Ino directory{family, 0};
  const bool names = before.names == LockMode::kNone && after.names != LockMode::kNone;
  const std::vector<FileRange> files = newly_locked(before.files, after.files);
  // The directory's inode has index 0, so it can share a read with the first files.
  const bool adjacent = names && !files.empty() && files.front().first <= 1;
  if (names && !adjacent) out.push_back({kInodes, {keys_.inode(directory), {}}});
  for (const FileRange& range : files) {
    const std::uint32_t first = adjacent && out.empty() ? 0 : std::max(range.first, 1u);
    std::string end = range.last == kMaxIndex ? meta::prefix_end(keys_.family_inodes(family))
                                              : keys_.inode(Ino{family, range.last + 1});
    const bool cut = many_files_.contains(family) && first + limit < range.last;
    if (cut) end = keys_.inode(Ino{family, static_cast<std::uint32_t>(first + limit)});
    out.push_back(
        {cut ? kFirstInodes : kInodes, {keys_.inode(Ino{family, first}), std::move(end), limit}});
  }
  if (names && !large_.contains(family) && !many_files_.contains(family)) {
    const std::string prefix = keys_.entries(directory);
    out.push_back({kEntries, {prefix, meta::prefix_end(prefix), limit}});
  }
  // An upgrade reads these again: other shared holders may have stored some when they released.
  if (!files.empty() || any_upgraded(before.files, after.files)) {
    out.push_back(
        {kOpenReferences, {keys_.family_holds_first(family), keys_.family_holds_end(family)}});
    out.push_back({kAdvisoryLocks,
                   {.key = keys_.family_plocks_first(family),
                    .end = keys_.family_plocks_end(family),
                    .keys_only = true}});
  }
  return out;
}

void FamilyContentsLoader::set_large(Family directory, bool large) {
  if (large)
    large_.insert(directory);
  else
    large_.erase(directory);
}

void FamilyContentsLoader::set_many_files(Family family, bool many) {
  if (many)
    many_files_.insert(family);
  else
    many_files_.erase(family);
}

cluster::GrantData FamilyContents::grant_of(std::vector<meta::KeyValue> inodes) {
  cluster::GrantData data;
  data.ranges.push_back({kInodes, meta::RangeReply{}});
  data.ranges.back().reply->kvs = std::move(inodes);
  return data;
}

FamilyContents FamilyContents::from(cluster::GrantData data) {
  FamilyContents out;
  out.inodes_more = data.partial;
  if (auto note = meta::decode_grant_note(data.note)) out.note = std::move(*note);
  for (auto& [tag, reply] : data.ranges) {
    const bool incomplete = !reply || reply->more || tag == kFirstInodes;
    if (tag == kFirstInodes) tag = kInodes;
    if (incomplete && tag == kInodes) out.inodes_more = true;
    if (tag == kEntries) out.entries_more = incomplete;
    if (!reply) continue;
    if (tag == kEntries) out.entry_count = reply->count;
    out.at = reply->revision;
    auto& records = tag == kInodes           ? out.inodes
                    : tag == kEntries        ? out.entries
                    : tag == kOpenReferences ? out.holds
                                             : out.plocks;
    std::move(reply->kvs.begin(), reply->kvs.end(), std::back_inserter(records));
  }
  return out;
}

}  // namespace etcfs::fs
