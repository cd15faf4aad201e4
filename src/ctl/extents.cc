// extents: where the blocks of a file lie, as etcd has it at one moment. What a node has not
// published yet is not in it.
#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "ctl/commands.h"
#include "ctl/output.h"
#include "ctl/target.h"
#include "meta/paged_range.h"
#include "meta/schema/volumes.h"

namespace etcfs::ctl {
namespace {

// A path from the root of the filesystem, or the number that `stat` shows.
Result<Ino> find_file(const Context& context, const std::string& file) {
  if (file.empty()) return Reason::kNotFound;
  if (file.find_first_not_of("0123456789") == std::string::npos && file.size() < 20)
    return Ino(std::stoull(file));
  Ino at = kRootIno;
  for (std::size_t from = 0; from < file.size();) {
    const std::size_t end = std::min(file.find('/', from), file.size());
    const std::string name = file.substr(from, end - from);
    from = end + 1;
    if (name.empty() || name == ".") continue;
    ETCFS_TRY(const meta::RangeReply found,
              context.kv.range({context.keys.dirent(at, name), {}}, {}, context.deadline()));
    if (found.kvs.empty()) return Reason::kNotFound;
    ETCFS_TRY(const meta::Dirent entry, meta::decode_dirent(found.kvs[0].value));
    at = entry.ino;
  }
  return at;
}

Result<meta::Inode> load(const Context& context, Ino ino) {
  ETCFS_TRY(const meta::RangeReply found,
            context.kv.range({context.keys.inode(ino), {}}, {}, context.deadline()));
  if (found.kvs.empty()) return Reason::kNotFound;
  ETCFS_TRY(meta::Inode inode, meta::decode_inode(found.kvs[0].value));
  if (!inode.external_extents) return inode;
  const std::string prefix = context.keys.extents_of(ino);
  meta::PagedRange pages({.key = prefix, .end = meta::prefix_end(prefix), .limit = 64});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page,
              context.kv.range(pages.request(), found.revision, context.deadline()));
    for (const meta::KeyValue& kv : page.kvs) {
      ETCFS_TRY(const std::vector<meta::Extent> chunk, meta::decode_extents(kv.value));
      inode.extents.insert(inode.extents.end(), chunk.begin(), chunk.end());
    }
    pages.advance(page);
    pages.fit_limit(page);
  }
  return inode;
}

const char* state_of(const meta::Extent& extent) {
  if (extent.borrowed()) return "borrowed";
  return extent.unwritten() ? "unwritten" : "written";
}

struct Run {
  meta::Extent extent;  // without its sums
  std::string algorithm;  // empty if it has none
};

std::string algorithm_of(const meta::Extent& extent) {
  if (extent.sums.empty() || extent.unwritten()) return "";
  return extent.sums.kind() == meta::SumKind::kXxh3 ? "xxh3" : "crc32c";
}

// Joins the extents that only their checksums divide.
std::vector<Run> runs_of(const meta::Inode& inode) {
  std::vector<Run> runs;
  for (const meta::Extent& e : inode.extents) {
    const std::string algorithm = algorithm_of(e);
    const bool same = !algorithm.empty() && !runs.empty() && runs.back().algorithm == algorithm;
    meta::Extent* last = same ? &runs.back().extent : nullptr;
    if (last && last->flags == e.flags && last->file_end() == e.file_block &&
        last->device_block + last->blocks == e.device_block)
      last->blocks += e.blocks;
    else
      runs.push_back({{e.file_block, e.device_block, e.blocks, e.flags}, algorithm});
  }
  return runs;
}

}  // namespace

int extents(const Context& context, const std::string& file, bool on_mount) {
  Result<Ino> ino = on_mount ? Reason::kNotFound : find_file(context, file);
  if (!ino && ino.error() == Reason::kNotFound)
    if (const auto local = inode_on_mount(context.common, file)) ino = *local;
  if (ino && meta::in_snapshots(*ino))
    return context.fail(fmt::format("{} is in a snapshot, whose extents are not in etcd", file));
  const Result<meta::Inode> inode = ino ? load(context, *ino) : ino.error();
  if (!inode && inode.error() == Reason::kNotFound)
    return context.fail(fmt::format("no file {} in {}", file, context.common.fs_name));
  if (!inode) return context.fail_etcd(inode.error());
  Json json;
  json.begin_object().field("ino", ino->v).field("size", inode->size).begin_array("extents");
  Table table({"FILE BLOCK", "DEVICE BLOCK", "BLOCKS", "STATE", "CHECKSUMS", "ALGORITHM"});
  for (const auto& [e, algorithm] : runs_of(*inode)) {
    const bool checksums = !algorithm.empty();
    json.begin_object()
        .field("file_block", e.file_block)
        .field("device_block", e.device_block)
        .field("blocks", e.blocks)
        .field("unwritten", e.unwritten())
        .field("borrowed", e.borrowed())
        .field("checksums", checksums)
        .field("algorithm", algorithm)
        .end();
    table.row({std::to_string(e.file_block), std::to_string(e.device_block),
               std::to_string(e.blocks), state_of(e), checksums ? "yes" : "no",
               checksums ? algorithm : "-"});
  }
  context.out << (context.common.json ? json.end().end().text() : table.text());
  return 0;
}

}  // namespace etcfs::ctl
