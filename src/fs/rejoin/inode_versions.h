// InodeVersions tells a rejoining node whether another node has changed an inode since the end of
// its previous epoch.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <span>

#include "fs/cache/inode_state.h"
#include "fs/store/record_reader.h"
#include "meta/guard.h"

namespace etcfs::fs {

// Ignores the bound of a directory's inode numbers, which a grant changes.
bool same_version(meta::Inode a, const meta::Inode& b);
// True if the error says nothing about one file: the node must start the rejoin again.
bool ends_rejoin(Reason reason);
// Runs `body` for many inodes at a time, and returns the first error. Blocks.
Result<void> for_each_inode(Lifecycle& lifecycle, std::span<const Ino> inodes,
                            const std::function<Result<void>(Ino)>& body);

class InodeVersions {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    const RecordReader& reader;
    meta::Overwrite overwrite;  // of the filesystem
  };
  // Without the revision (0), every inode counts as changed.
  InodeVersions(const Deps& deps, Revision epoch_end) : d_(deps), epoch_end_(epoch_end) {}

  Revision epoch_end() const { return epoch_end_; }

  // Reads the record as the ended epoch left it. Call it before locking the inode, because a grant
  // rewrites a directory's record. Blocks.
  Result<void> load(Ino ino);
  std::optional<meta::Inode> stored(Ino ino) const {  // what load() has read
    const auto found = known_.find(ino);
    return found == known_.end() ? std::nullopt : found->second.stored;
  }
  // For a loaded inode under its exclusive lock. This node's own changes since the first call do
  // not count. Does not block.
  bool unchanged(const InodeRef& inode);
  void note_created(const InodeRef& inode) { known_[inode->ino].locked = inode; }
  // Covers what the record does not show: extents in other keys, and overwrites in place. The
  // caller pins the file. Blocks.
  Result<bool> data_unchanged(const InodeState& file);
  // The same question, without a pin and without remembering the answer.
  Result<bool> data_changed(Ino ino, const meta::Inode& record);
  // Whether the name led to `ino` at the end of the epoch, and leads to another inode now. Blocks.
  Result<bool> name_taken(Ino directory, std::string_view name, Ino ino);
  // Whether the stored record is, or is missing, as at the end of the epoch. Blocks.
  Result<bool> record_unchanged(Ino ino);
  // False only if no other node has had the file's exclusive lock. Blocks.
  Result<bool> others_may_have_locked(Ino ino);

 private:
  struct Known {
    std::optional<meta::Inode> stored;
    InodeRef locked;  // as of the last check, with this node's changes since
    bool data_checked = false;
  };

  Result<bool> was_ever_in_place(VolumeId volume);
  Result<bool> another_epoch_has_ended();

  const Deps d_;
  const Revision epoch_end_;
  std::map<Ino, Known> known_;
};

}  // namespace etcfs::fs
