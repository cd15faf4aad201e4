// An image with the changes planned so far, and the passes of make_plan() that edit it.
#pragma once

#include <functional>
#include <map>

#include "block/block_set.h"
#include "check/paths.h"
#include "check/repair/plan.h"

namespace etcfs::repair {

using block::BlockSet;

// The order in which changes are committed. A reference to blocks is stored before the old one is
// removed, and the free maps come late because they are the only trace of a lost inode's data.
enum class Stage {
  kNodes,
  kCounter,
  kVolumes,
  kFiles,
  kUnlinks,
  kLinks,
  kLeftovers,
  kMaps,
  kArenas,
  kFreed
};

class Draft {
 public:
  Draft(const check::Image& image, WallTime now);

  const check::Image& image() const { return image_; }
  const check::Paths& paths() const { return paths_; }  // as they were before the repair

  // In all of these, `extents` is complete even for an inode with external extents.
  using Visitor = std::function<void(Ino, meta::Inode&)>;
  void for_each_inode(const Visitor& visit);  // `visit` gets a copy, and may store or erase it
  std::optional<meta::Inode> inode(Ino ino) const;
  void store(Ino ino, std::optional<meta::Inode> inode);  // nullopt erases
  // The usage of the attributes that such a copy lacks, and that the stored inode will have.
  std::int64_t omitted_metadata(Ino ino, const meta::Inode& inode) const;

  // Visits the stored entries that stay, and the new ones.
  void for_each_entry(const std::function<void(Ino directory, std::string_view name)>& visit) const;

  std::uint32_t type_of(Ino ino) const;                 // as in Dirent; 0 if there is no inode
  meta::Inode private_inode(std::uint32_t type) const;  // only root has access

  bool is_reserved(Family family) const { return family < first_new_family_; }
  Family first_new_family() const { return first_new_family_; }
  Family new_family();

  // Passes edit these records in place, and finish() stores the differences.
  bool has_volumes() const;
  check::VolumeRecords& volume_records() { return volume_records_; }
  void put_job(meta::JobKind kind, Family number, meta::Job job = {});  // for the next mount
  void require_device() { plan_.needs_device = true; }

  void change(Stage stage, std::string key, Value value);
  void copy(BlockCopy copy) { plan_.copies.push_back(copy); }
  void report(std::string_view code, std::string path, std::string message);
  Plan finish() &&;

 private:
  void find_unused_families();
  void encode_volume_records();
  void encode_file(Ino ino, std::optional<meta::Inode> inode);

  const check::Image& image_;
  const check::Paths paths_;
  const WallTime now_;
  std::map<Ino, std::optional<meta::Inode>> inodes_;
  check::VolumeRecords volume_records_;
  const Family family_limit_;
  Family first_new_family_, next_family_;
  Family reused_family_ = kRootFamily;
  std::map<Stage, std::vector<Change>> changes_;
  Plan plan_;
};

using Arenas = std::map<ArenaNo, meta::Arena>;
using DetachedExtents = std::map<Ino, std::vector<meta::Extent>>;  // by the file that lost them
using SalvageNames = std::map<Ino, std::string>;                   // in lost+found
struct SnapshotBlocks {
  BlockSet manifests, pinned;
};

// Makes every epoch valid and every lock stale. Returns the arenas with their corrected owners.
Arenas plan_nodes(Draft& draft, const std::set<NodeName>& fenced);
// Makes each inode valid by itself, and rebuilds the lost ones that have entries or extents.
DetachedExtents plan_inodes(Draft& draft);
// Decides which volumes exist and which families they own, and sets the volume of each inode.
void plan_families(Draft& draft);
// Corrects the keys of snapshots and clones. Afterwards every borrowed extent is pinned.
SnapshotBlocks plan_snapshots(Draft& draft, const check::ManifestStates& manifests);
// Gives each block at most one reference, salvages the unreferenced, and rebuilds the free maps.
SalvageNames plan_space(Draft& draft, Arenas arenas, const DetachedExtents& detached,
                        const SnapshotBlocks& snapshots);
// Connects every inode to the root, and corrects the counts that follow from the entries.
void plan_tree(Draft& draft, const SalvageNames& salvage);
// Recounts the usage of each volume.
void plan_usage(Draft& draft);
// The same for the users and groups of the volumes that limit them.
void plan_owners(Draft& draft);

// The blocks that the stored free maps show as used, if an arena has `arena_blocks`.
BlockSet mapped_blocks(const check::Image& image, std::uint64_t arena_blocks);

inline meta::DeviceRange blocks_in(const meta::Extent& extent) {
  return {extent.device_block, extent.blocks};
}
// The part of `extent` that lies in `part` of its device blocks.
inline meta::Extent slice(const meta::Extent& extent, meta::DeviceRange part) {
  return extent.slice(extent.file_block + (part.block - extent.device_block), part.blocks);
}
inline constexpr std::uint64_t kMaxFileBlocks = kMaxFileBytes / kBlockBytes;

}  // namespace etcfs::repair
