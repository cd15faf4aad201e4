// Each inode by itself: its type, its fields and the place of its extents. If the record cannot be
// trusted, its owner and mode cannot be either, and only root gets access.
#include <dirent.h>
#include <fmt/format.h>

#include "check/check.h"
#include "check/repair/draft.h"

namespace etcfs::repair {
namespace {

// The inode's number and contents outweigh its mode.
std::uint32_t likely_type(Ino ino, const meta::Inode& inode) {
  const std::uint32_t stated = IFTODT(inode.mode);
  const bool has_target = !inode.symlink.empty() && inode.symlink.size() < PATH_MAX &&
                          inode.symlink.find('\0') == std::string::npos;
  const bool has_data = !inode.extents.empty() || inode.external_extents;
  if (ino.is_directory()) return DT_DIR;
  if (has_target && (stated == DT_LNK || (!has_data && inode.size == 0))) return DT_LNK;
  return has_data || stated == DT_DIR || stated == DT_LNK ? std::uint32_t{DT_REG} : stated;
}

void clear_foreign_fields(meta::Inode& inode) {
  const std::uint32_t type = IFTODT(inode.mode);
  if (type != DT_LNK) inode.symlink.clear();
  if (type != DT_CHR && type != DT_BLK) inode.rdev = 0;
  if (type != DT_REG) {
    inode.size = 0;
    inode.external_extents = false;
  }
  if (type == DT_DIR) {
    inode.next_cookie = std::max(inode.next_cookie, meta::kFirstCookie);
  } else {
    inode.parent = {};
    inode.birth_family = {};
    inode.next_cookie = inode.birth_bound = 0;
  }
}

class InodePass {
 public:
  explicit InodePass(Draft& draft) : draft_(draft), image_(draft.image()) {}

  DetachedExtents run() {
    for (const std::string& key : image_.broken) remove_undecodable(key);
    for (auto [ino, inode] : image_.inodes) {
      if (ino.family() == kRenameFamily) {
        draft_.store(ino, std::nullopt);
        report("removed", ino, "remove an inode with an impossible number");
        continue;
      }
      const bool reshaped = fix_shape(ino, inode);
      if (fix_extents(ino, inode) || reshaped) draft_.store(ino, std::move(inode));
    }
    for (const auto& [ino, chunks] : image_.external)
      if (!image_.inodes.contains(ino)) rebuild_file(ino);
    rebuild_directory(kRootIno);
    for (const auto& [directory, list] : image_.entries) {
      rebuild_directory(directory);
      for (const check::Entry& entry : list)
        if (entry.dirent.type == DT_DIR) rebuild_directory(entry.dirent.ino);
    }
    return std::move(detached_);
  }

 private:
  void report(std::string_view code, Ino ino, std::string message) {
    draft_.report(code, draft_.paths().of(ino), std::move(message));
  }

  void remove_undecodable(const std::string& key) {
    if (const auto ino = image_.keys.parse_inode(key)) {
      draft_.store(*ino, std::nullopt);
      report("removed", *ino, "remove the undecodable inode");
    } else if (const auto chunk = image_.keys.parse_extents(key)) {
      draft_.change(Stage::kFiles, key, std::nullopt);
      report("data-lost", chunk->ino,
             fmt::format("remove the undecodable extents from byte {}; that part reads as zeros",
                         kBlockBytes * meta::record_start(key).block));
    }
  }

  bool fix_shape(Ino ino, meta::Inode& inode) {
    check::Findings findings;
    check::check_inode_shape(image_.keys, ino, inode, findings);
    const std::uint32_t type = likely_type(ino, inode);
    if (type != IFTODT(inode.mode)) {
      inode.mode = draft_.private_inode(type).mode;
      inode.uid = inode.gid = inode.flags = 0;
      report("access-reset", ino, "correct the file type; only root has access");
    } else if (!findings.empty()) {
      report("corrected", ino, "reset the fields that do not fit the file type");
    } else {
      return false;
    }
    clear_foreign_fields(inode);
    return true;
  }

  // Leaves all valid extents in `inode.extents`. True if the stored form must change.
  bool fix_extents(Ino ino, meta::Inode& inode) {
    bool reencode = inode.extents.size() > meta::kInlineExtents;
    for (const meta::Extent& e : std::exchange(inode.extents, {}))
      place(ino, inode, e, IFTODT(inode.mode) == DT_REG && !is_external(ino, inode));
    reencode = reencode || (inode.external_extents && !is_external(ino, inode));
    if (const auto it = image_.external.find(ino); it != image_.external.end())
      for (const auto& [chunk, extents] : it->second) {
        reencode = reencode || extents.empty();
        for (const meta::Extent& e : extents) {
          place(ino, inode, e, inode.external_extents && chunk.reaches(e.file_block));
          reencode = reencode || meta::record_for(it->second, e.file_block) != chunk;
        }
      }
    const std::uint64_t blocks = meta::count_blocks(inode.extents);
    const bool miscounted = check::check_block_count({}, inode, blocks).has_value();
    if (detached_.contains(ino))
      report("data-lost", ino, "detach extents that do not fit the file or the device");
    else if (reencode && inode.extents.empty() && inode.size > 0 && space_is_damaged())
      report("data-lost", ino, "the extents are lost; the file reads as zeros");
    else if (blocks > 0 && blocks < inode.external_blocks &&
             !image_.has_broken(image_.keys.extents_of(ino)))
      report("data-lost", ino,
             fmt::format("the extents of {} blocks are lost; those parts read as zeros",
                         inode.external_blocks - blocks));
    else if (reencode)
      report("corrected", ino, "store the extents in their proper form");
    else if (miscounted)
      report("corrected", ino,
             fmt::format("change the block count from {} to {}", inode.external_blocks, blocks));
    return reencode || miscounted || detached_.contains(ino);
  }

  // Release 0.1 can store a file without data as having external extents. A record that was really
  // lost leaves blocks that nothing refers to.
  bool space_is_damaged() {
    if (!space_damaged_) {
      check::Findings findings;
      check::check_space(image_, findings);
      space_damaged_ = !image_.super || !findings.empty() ||
                       std::ranges::any_of(image_.broken, [this](const std::string& key) {
                         return !key.starts_with(image_.keys.all("d"));
                       });
    }
    return *space_damaged_;
  }

  bool is_external(Ino ino, const meta::Inode& inode) const {
    return inode.external_extents && image_.external.contains(ino);
  }

  // Data beyond the size is detached. Extending the file could expose another file's bytes.
  void place(Ino ino, meta::Inode& inode, const meta::Extent& e, bool belongs) {
    const std::uint64_t first = std::max<std::uint64_t>(e.device_block, 1);
    std::uint64_t end = std::min(blocks_in(e).end(), image_.super->device_blocks);
    if (!e.unwritten())
      end = std::min(end,
                     e.device_block + std::max(blocks_of(inode.size), e.file_block) - e.file_block);
    const bool overlaps = !inode.extents.empty() && e.file_block < inode.extents.back().file_end();
    const bool keep = belongs && !overlaps && first < end;
    if (keep) inode.extents.push_back(slice(e, {first, end - first}));
    if (!keep || inode.extents.back() != e) detached_[ino].push_back(e);
  }

  void rebuild_file(Ino ino) {
    if (ino.is_directory() || ino.family() == kRenameFamily) return draft_.store(ino, std::nullopt);
    meta::Inode inode = draft_.private_inode(DT_REG);
    inode.external_extents = true;
    inode.size = kMaxFileBlocks * kBlockBytes;
    fix_extents(ino, inode);
    inode.size = 0;
    for (const meta::Extent& e : inode.extents)
      if (!e.unwritten()) inode.size = e.file_end() * kBlockBytes;
    draft_.store(ino, std::move(inode));
    report("access-reset", ino,
           "rebuild the inode from its extents, with a size in whole blocks; only root has access");
  }

  void rebuild_directory(Ino ino) {
    if (!ino.is_directory() || ino < kRootIno || !draft_.is_reserved(ino.family()) ||
        draft_.type_of(ino) != 0)
      return;
    draft_.store(ino, draft_.private_inode(DT_DIR));
    report("access-reset", ino, "rebuild the directory's inode; only root has access");
  }

  Draft& draft_;
  const check::Image& image_;
  DetachedExtents detached_;
  std::optional<bool> space_damaged_;
};

}  // namespace

DetachedExtents plan_inodes(Draft& draft) { return InodePass(draft).run(); }

}  // namespace etcfs::repair
