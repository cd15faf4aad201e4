// Extents of each file: where they are stored, that they do not overlap, and that nothing written
// lies beyond the end of the file (it would show as old bytes when the file grows).
#include <spdlog/fmt/fmt.h>

#include "check/check.h"
#include "meta/schema/features.h"

namespace etcfs::check {
namespace {

class Files {
 public:
  Files(const Image& image, Findings& out) : image_(image), keys_(image.keys), out_(out) {}

  void check() {
    if (image_.super && (image_.features_used & ~image_.super->incompatible_features &
                         meta::kFeatureExtentRanges) != 0)
      report(Code::kFeatureMissing, keys_.super(),
             "range records need the feature 'extent-ranges'");
    const std::uint64_t missing =
        image_.super ? image_.features_used & ~image_.super->incompatible_features : 0;
    for (const std::string_view name :
         meta::feature_names(missing & (meta::kFeatureChecksums | meta::kFeatureXxh3)))
      report(Code::kFeatureMissing, keys_.super(),
             "extents with sums need the feature '" + std::string(name) + "'");
    for (const auto& [ino, inode] : image_.inodes)
      if (!inode.extents.empty() || inode.external_extents) check_file(ino, inode);
    for (const auto& [ino, chunks] : image_.external) {
      const auto inode = image_.inodes.find(ino);
      const std::string key = meta::extents_key(keys_, ino, chunks.begin()->first);
      if (!inode) {
        if (!image_.broken.contains(keys_.inode(ino)))
          report(Code::kExtentsWithoutInode, key, fmt::format("there is no inode {:016x}", ino.v));
      } else if (!inode->external_extents) {
        report(Code::kExtentsShape, key, "the inode says that it has no external extents");
      }
    }
  }

 private:
  void report(Code code, std::string key, std::string message) {
    out_.push_back({code, std::move(key), std::move(message)});
  }

  bool has_chunks(Ino ino) const {
    return image_.external.contains(ino) || image_.has_broken(keys_.extents_of(ino));
  }

  void check_file(Ino ino, const meta::Inode& inode) {
    const std::string key = keys_.inode(ino);
    if (inode.external_extents && !inode.extents.empty())
      report(Code::kExtentsShape, key, "extents both inline and external");
    if (inode.extents.size() > meta::kInlineExtents)
      report(Code::kExtentsShape, key,
             fmt::format("{} extents inline, {} are allowed", inode.extents.size(),
                         meta::kInlineExtents));
    // Release 0.1 stores this state between two steps. The feature `stamps` keeps its nodes out.
    const bool stamps =
        image_.super && (image_.super->incompatible_features & meta::kFeatureStamps) != 0;
    if (stamps && inode.extents.empty() && inode.size > 0 && inode.nlink > 0 && !has_chunks(ino))
      report(Code::kExtentsMissing, key,
             "the inode refers to external extents, and there are none");
    std::uint64_t end = 0;
    bool beyond = false;
    for (const meta::Extent& e : inode.extents) check_extent(inode, key, e, end, beyond);
    const auto records = image_.external.find(ino);
    if (records == image_.external.end() || !inode.external_extents) return;
    std::uint64_t blocks = 0;
    for (const auto& [chunk, extents] : records->second) {
      check_chunk(ino, inode, chunk, extents, end, beyond);
      blocks += meta::count_blocks(extents);
    }
    if (image_.has_broken(keys_.extents_of(ino))) return;
    if (const auto finding = check_block_count(key, inode, blocks)) out_.push_back(*finding);
  }

  void check_chunk(Ino ino, const meta::Inode& inode, meta::RecordStart chunk,
                   const std::vector<meta::Extent>& extents, std::uint64_t& end, bool& beyond) {
    const std::string key = meta::extents_key(keys_, ino, chunk);
    if (extents.empty()) report(Code::kExtentsShape, key, "a chunk without extents");
    for (const meta::Extent& e : extents) {
      if (const auto home = meta::record_for(image_.external.at(ino), e.file_block); home != chunk)
        report(
            Code::kExtentsShape, key,
            fmt::format("the extent at file block {} belongs to chunk {}", e.file_block,
                        meta::extents_key(keys_, ino, home).substr(keys_.extents_of(ino).size())));
      check_extent(inode, key, e, end, beyond);
    }
  }

  void check_extent(const meta::Inode& inode, const std::string& key, const meta::Extent& e,
                    std::uint64_t& end, bool& beyond) {
    if (e.file_block < end)
      report(Code::kExtentsOverlap, key,
             fmt::format("the extent at file block {} begins before the end of another, {}",
                         e.file_block, end));
    end = std::max(end, e.file_end());
    if (!beyond && !e.unwritten() && e.file_end() > blocks_of(inode.size)) {
      beyond = true;  // once per file
      report(Code::kExtentBeyondSize, key,
             fmt::format("written up to file block {}, size {} has {} blocks", e.file_end(),
                         inode.size, blocks_of(inode.size)));
    }
  }

  const Image& image_;
  const meta::Keys& keys_;
  Findings& out_;
};

}  // namespace

std::optional<Finding> check_block_count(const std::string& key, const meta::Inode& inode,
                                         std::uint64_t blocks) {
  if (inode.external_blocks == 0 || inode.external_blocks == blocks) return std::nullopt;
  return Finding{Code::kBlockCount, key,
                 fmt::format("the inode counts {} blocks, and its extents have {}",
                             inode.external_blocks, blocks)};
}

void check_files(const Image& image, Findings& out) { Files(image, out).check(); }

}  // namespace etcfs::check
