#include "fs/bodies/rename_body.h"

#include <sys/stat.h>

#include <cstdint>

#include "fs/bodies/volume_boundary.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {
namespace {

struct Side {
  Ino parent;
  std::string_view name;
  FamilyState* dir = nullptr;
  const DirEntry* entry = nullptr;
  InodeRef inode;
};

// kNotFound where it does not exist.
Result<void> find(Attempt& a, Side& side) {
  ETCFS_TRY(side.entry, a.existing(*side.dir, side.name));
  ETCFS_TRY(side.inode, a.named_or_substitute(*side.entry, side.parent, LockMode::kExclusive));
  return {};
}

class Rename {
 public:
  Rename(const RenameBody::Deps& deps, const Identity& who, Attempt& a, const RenameRequest& asked,
         NameBarrier& barrier)
      : d_(deps),
        caller_(who),
        a_(a),
        from_{asked.from.parent, asked.from.name},
        to_{asked.to.parent, asked.to.name},
        mode_(asked.mode),
        whiteout_(asked.whiteout),
        barrier_(barrier) {}

  Result<Renamed> run() {
    for (const Side* side : {&from_, &to_}) ETCFS_CHECK(a_.may_use(side->parent));
    if (a_.is_removed(from_.parent) || a_.is_removed(to_.parent)) return Reason::kNotFound;
    from_.dir = a_.names(from_.parent.family(), LockMode::kExclusive);
    to_.dir = a_.names(to_.parent.family(), LockMode::kExclusive);
    if (!from_.dir || !to_.dir) {
      for (const Side* side : {&from_, &to_}) a_.foresee_change(side->parent.family(), side->name);
      return Reason::kRetry;
    }
    if (!from_.dir->dir() || !to_.dir->dir()) return Reason::kNotFound;
    if (from_.dir->dir()->rec().volume != to_.dir->dir()->rec().volume) return Reason::kCrossVolume;
    ETCFS_CHECK(a_.may_change(*to_.dir->dir()));
    ETCFS_CHECK(a_.require_quota(to_.dir->dir()->rec().volume, {}));  // it may have been removed
    for (const Side* side : {&from_, &to_})
      if (is_snapshots_name(*side->dir->dir(), side->name)) return Reason::kBusy;
    auto found = find(a_, from_);
    auto target = find(a_, to_);
    for (auto* r : {&found, &target})
      if (!*r && r->error() == Reason::kRetry) return Reason::kRetry;
    ETCFS_CHECK(found);
    if (!target && target.error() != Reason::kNotFound) return target.error();
    if (!target) to_.entry = nullptr;
    ETCFS_CHECK(check());
    if (done_) return result_;
    if (mode_ == RenameMode::kExchange) return exchange();
    return replace();
  }

 private:
  bool cross() const { return from_.parent != to_.parent; }

  Result<void> check() {
    const bool dir = from_.entry->is_directory();
    if (Damage::is_placeholder(from_.entry->ino)) return Reason::kCorrupt;
    if (to_.entry) {
      if (mode_ == RenameMode::kNoReplace) return Reason::kExists;
      if (to_.inode->gone() && (to_.inode->is_dir() || mode_ == RenameMode::kExchange))
        return Reason::kCorrupt;
      if (to_.entry->ino == from_.entry->ino) {
        done_ = true;  // the same file under both names: nothing happens
        return {};
      }
    } else if (mode_ == RenameMode::kExchange) {
      return Reason::kNotFound;
    }
    ETCFS_CHECK(check_not_volume_root(*from_.inode));
    if (to_.entry) ETCFS_CHECK(check_not_volume_root(*to_.inode));
    if (to_.entry && mode_ == RenameMode::kReplace) {
      const bool to_dir = to_.entry->is_directory();
      if (dir && !to_dir) return Reason::kNotDirectory;
      if (!dir && to_dir) return Reason::kIsDirectory;
      if (to_dir) {
        victim_ = a_.names(to_.entry->ino.family(), LockMode::kExclusive);
        if (!victim_) return Reason::kRetry;
        if (!a_.any_entry(*victim_)) return Reason::kRetry;
        if (!victim_->names.entries().empty()) return Reason::kNotEmpty;
      }
    }
    if (cross()) ETCFS_CHECK(check_parents(dir));
    if (permissions::is_immutable(to_.dir->dir()->rec())) return Reason::kPermission;
    if (!permissions::may_remove(caller_, from_.dir->dir()->rec(), from_.inode->rec()) ||
        (to_.entry && !permissions::may_remove(caller_, to_.dir->dir()->rec(), to_.inode->rec())))
      return Reason::kPermission;
    if (mode_ == RenameMode::kExchange) ETCFS_CHECK(barrier_.require(a_, to_.inode));
    if (mode_ != RenameMode::kExchange && to_.entry)
      ETCFS_CHECK(d_.opens.check_placed(to_.inode->ino));
    if (from_.inode->gone()) return {};
    return barrier_.require(a_, from_.inode);
  }

  Result<void> check_parents(bool dir) {
    const bool to_dir = mode_ == RenameMode::kExchange && to_.entry->is_directory();
    if (!dir && !to_dir) return {};
    if (!a_.names(kRenameFamily, LockMode::kExclusive)) return Reason::kRetry;
    if (dir) ETCFS_CHECK(check_loop(a_, from_.entry->ino, to_.parent));
    if (to_dir) ETCFS_CHECK(check_loop(a_, to_.entry->ino, from_.parent));
    return {};
  }

  void put_entry(Transaction& txn, Side& side, const DirEntry& source, std::uint64_t cookie) {
    txn.put_entry(*side.dir, side.name, {source.ino, cookie, source.type});
    result_.moves.push_back({side.dir, side.name, source});
  }

  void moved(Transaction& txn, InodeState& inode, Ino parent) {
    if (inode.gone()) return;  // the substitute of a damaged inode
    d_.writer.change(txn, inode, [&](meta::Inode& rec) {
      rec.ctime = when_;
      if (inode.is_dir()) rec.parent = parent;
    });
  }

  // `shift` subdirectories have moved from the source directory to the target.
  Renamed commit(Transaction& txn, int shift) {
    meta::Inode& source = d_.writer.note_modified(txn, *from_.dir, when_);
    if (cross()) {
      source.nlink -= shift;
      d_.writer.note_modified(txn, *to_.dir, when_).nlink += shift;
    }
    result_.step = a_.commit(txn);
    return result_;
  }

  Result<Renamed> replace() {
    Transaction txn = d_.writer.begin();
    InodeRef whiteout;
    const std::int64_t new_entry = to_.entry ? 0 : meta::entry_usage(to_.name);
    if (whiteout_) {
      const NewInode what{.mode = S_IFCHR, .entry_usage = new_entry};
      ETCFS_TRY(whiteout, d_.allocator.create(a_, caller_, *from_.dir, what, txn));
    } else {
      ETCFS_CHECK(a_.require_quota(to_.dir->dir()->rec().volume,
                                   {.metadata = new_entry - meta::entry_usage(from_.name)}));
    }
    const DirEntry source = *from_.entry;
    std::uint64_t cookie;
    if (to_.entry && !Damage::is_placeholder(to_.entry->ino)) {
      // The name keeps its place in listings, so that none of them misses it.
      cookie = to_.entry->cookie;
      if (to_.entry->is_directory()) {
        d_.deleter.delete_directory(*victim_, txn);
        txn.edit(*to_.dir->dir()).nlink--;
      } else {
        d_.reaper.drop_link(to_.inode, when_, txn);
      }
    } else {
      cookie = txn.edit(*to_.dir->dir()).next_cookie++;
    }
    if (whiteout) {
      const DirEntry entry{.ino = whiteout->ino,
                           .type = static_cast<std::uint8_t>(FileType::kChar)};
      put_entry(txn, from_, entry, source.cookie);
    } else {
      txn.erase_entry(*from_.dir, from_.name);
    }
    put_entry(txn, to_, source, cookie);
    moved(txn, *from_.inode, to_.parent);
    return commit(txn, source.is_directory());
  }

  Renamed exchange() {
    Transaction txn = d_.writer.begin();
    const DirEntry one = *from_.entry, two = *to_.entry;
    put_entry(txn, from_, two, one.cookie);
    put_entry(txn, to_, one, two.cookie);
    moved(txn, *from_.inode, to_.parent);
    moved(txn, *to_.inode, from_.parent);
    return commit(txn, one.is_directory() - two.is_directory());
  }

  const RenameBody::Deps& d_;
  const Identity& caller_;
  Attempt& a_;
  Side from_, to_;
  const RenameMode mode_;
  const bool whiteout_;
  NameBarrier& barrier_;
  FamilyState* victim_ = nullptr;  // the directory that is replaced
  Renamed result_;
  bool done_ = false;
  WallTime when_ = wall_now();
};

}  // namespace

Result<void> check_loop(Attempt& a, Ino moved, Ino to) {
  constexpr unsigned kDeepest = 20'000;
  unsigned depth = 0;
  for (Ino at = to;;) {
    if (++depth > kDeepest) return Reason::kNameTooLong;
    if (at == moved) return Reason::kLoop;
    if (at == kRootIno) return {};
    FamilyState* fam = a.names(at.family(), LockMode::kShared);
    if (!fam) return Reason::kRetry;
    if (!fam->dir()) return Reason::kNotFound;
    at = fam->dir()->rec().parent;
  }
}

Result<Renamed> RenameBody::rename(Attempt& a, const Identity& who, const RenameRequest& asked,
                                   NameBarrier& barrier) {
  return Rename(d_, who, a, asked, barrier).run();
}

}  // namespace etcfs::fs
