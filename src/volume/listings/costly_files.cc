#include "volume/listings/costly_files.h"

#include <algorithm>

#include "meta/paged_range.h"

namespace etcfs::volume {
namespace {

using CostlyFile = ExtentCosts::File;

constexpr std::int64_t kCostPageKeys = 500, kSampledRecords = 32;
constexpr std::uint64_t kEtcdBytesPerKey = 50;  // its revisions, and its header in a page

meta::RangeOp records_of(const meta::Keys& keys, Ino file) {
  return {.key = keys.extents_of(file), .end = meta::prefix_end(keys.extents_of(file))};
}

// Calls `visit` once for each file that has extent records, with their number.
Result<void> count_records(const KeyReader& read, const meta::Keys& keys,
                           const std::function<void(const CostlyFile&)>& visit) {
  auto pages =
      meta::PagedRange::of_families(keys, "x", {.limit = kCostPageKeys, .keys_only = true});
  CostlyFile file;
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, read(pages.request()));
    pages.advance(page);
    for (const meta::KeyValue& stored : page.kvs) {
      const auto key = keys.parse_extents(stored.key);
      if (!key) continue;
      if (key->ino != file.ino && file.records > 0) visit(std::exchange(file, {}));
      file.ino = key->ino;
      ++file.records;
    }
    if (file.records == 0 || pages.done()) continue;
    meta::RangeOp all = records_of(keys, file.ino);
    all.count_only = true;
    ETCFS_TRY(const meta::RangeReply counted, read(all));
    file.records = static_cast<std::uint64_t>(counted.count);
    visit(std::exchange(file, {}));
    pages.skip_to(all.end);
  }
  if (file.records > 0) visit(file);
  return {};
}

}  // namespace

Result<ExtentCosts> estimate_extent_costs(const KeyReader& read, const meta::Keys& keys,
                                          std::size_t files) {
  ExtentCosts costs;
  std::vector<CostlyFile>& top = costs.costliest;
  std::uint64_t records = 0, top_records = 0, top_bytes = 0;
  ETCFS_CHECK(count_records(read, keys, [&](const CostlyFile& file) {
    records += file.records;
    top.insert(std::ranges::upper_bound(top, file.records, std::greater(), &CostlyFile::records),
               file);
    top.resize(std::min(top.size(), files));
  }));
  for (CostlyFile& file : top) {
    meta::RangeOp first = records_of(keys, file.ino);
    first.limit = kSampledRecords;
    ETCFS_TRY(const meta::RangeReply sample, read(first));
    for (const meta::KeyValue& stored : sample.kvs)
      file.bytes += (kEtcdBytesPerKey + stored.key.size() + stored.value.size()) * file.records;
    file.bytes /= std::max<std::size_t>(sample.kvs.size(), 1);
    top_records += file.records;
    top_bytes += file.bytes;
  }
  std::ranges::stable_sort(top, std::greater(), &CostlyFile::bytes);
  if (top_records > 0) costs.bytes = top_bytes + top_bytes / top_records * (records - top_records);
  return costs;
}

void find_paths(const KeyReader& read, const meta::Keys& keys, ExtentCosts& costs) {
  std::set<Ino> wanted;
  for (const CostlyFile& file : costs.costliest) wanted.insert(file.ino);
  PathFinder finder(read, keys, std::move(wanted), {});
  for (CostlyFile& file : costs.costliest) {
    Result<std::string> path = finder.path_of(file.ino);
    if (!path) return;
    file.path = std::move(*path);
  }
}

}  // namespace etcfs::volume
