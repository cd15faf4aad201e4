#include "fs/namespace/rename_op.h"

#include <sys/stat.h>

#include <cstdint>
#include <optional>
#include <utility>
#include <vector>

#include "fs/namespace/volume_boundary.h"
#include "fs/permissions/permissions.h"

namespace etcfs::fs {
namespace {

constexpr auto kDir = static_cast<std::uint8_t>(FileType::kDirectory);

struct Side {
  Ino parent;
  std::string_view name;
  FamilyState* dir = nullptr;
  const DirEntry* entry = nullptr;
  InodeRef inode;
  bool whiteout = false;  // of the source: a character device 0:0 takes its place, for overlayfs
};

// kNotFound where it does not exist.
Result<void> find(Attempt& a, Side& side) {
  ETCFS_TRY(side.entry, a.existing(*side.dir, side.name));
  ETCFS_TRY(side.inode, a.named_or_substitute(*side.entry, side.parent, LockMode::kExclusive));
  return {};
}

class Rename {
 public:
  Rename(const RenameOp::Deps& deps, KernelCoherence::Rename& kernel, const Caller& caller,
         Attempt& a, Side from, Side to, RenameMode mode, NameBarrier& barrier)
      : d_(deps),
        kernel_(kernel),
        caller_(caller),
        a_(a),
        from_(from),
        to_(to),
        mode_(mode),
        barrier_(barrier) {}

  Result<StepNo> run() {
    if (d_.removed.contains(from_.parent) || d_.removed.contains(to_.parent))
      return Reason::kNotFound;
    from_.dir = a_.names(from_.parent.family(), LockMode::kExclusive);
    to_.dir = a_.names(to_.parent.family(), LockMode::kExclusive);
    if (!from_.dir || !to_.dir) {
      for (const Side* side : {&from_, &to_}) a_.foresee_change(side->parent.family(), side->name);
      return Reason::kRetry;
    }
    if (!from_.dir->dir() || !to_.dir->dir()) return Reason::kNotFound;
    if (from_.dir->dir()->rec.volume != to_.dir->dir()->rec.volume) return Reason::kCrossVolume;
    ETCFS_CHECK(a_.require_quota(to_.dir->dir()->rec.volume, {}));  // it may have been removed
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
    if (done_) return StepNo{};
    if (mode_ == RenameMode::kExchange) return exchange();
    return replace();
  }

 private:
  bool cross() const { return from_.parent != to_.parent; }

  Result<void> check() {
    const bool dir = from_.entry->type == kDir;
    if (Damage::is_placeholder(from_.entry->ino)) return Reason::kCorrupt;
    if (to_.entry) {
      if (mode_ == RenameMode::kNoReplace) return Reason::kExists;
      if (to_.inode->gone && (to_.inode->is_dir() || mode_ == RenameMode::kExchange))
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
      const bool to_dir = to_.entry->type == kDir;
      if (dir && !to_dir) return Reason::kNotDirectory;
      if (!dir && to_dir) return Reason::kIsDirectory;
      if (to_dir) {
        FamilyState* victim = a_.names(to_.entry->ino.family(), LockMode::kExclusive);
        if (!victim) return Reason::kRetry;
        if (!victim->names.entries().empty()) return Reason::kNotEmpty;
        if (!a_.complete(*victim)) return Reason::kRetry;
      }
    }
    if (cross()) ETCFS_CHECK(check_parents(dir));
    if (permissions::is_immutable(to_.dir->dir()->rec)) return Reason::kPermission;
    if (!permissions::may_remove(caller_, from_.dir->dir()->rec, from_.inode->rec) ||
        (to_.entry && !permissions::may_remove(caller_, to_.dir->dir()->rec, to_.inode->rec)))
      return Reason::kPermission;
    if (mode_ == RenameMode::kExchange) ETCFS_CHECK(barrier_.require(a_, to_.inode));
    if (mode_ != RenameMode::kExchange && to_.entry)
      ETCFS_CHECK(d_.barriers.opens.check_placed(to_.inode->ino));
    if (from_.inode->gone) return {};
    return barrier_.require(a_, from_.inode);
  }

  Result<void> check_parents(bool dir) {
    const bool to_dir = mode_ == RenameMode::kExchange && to_.entry->type == kDir;
    if (!dir && !to_dir) return {};
    if (!a_.names(kRenameFamily, LockMode::kExclusive)) return Reason::kRetry;
    if (dir) ETCFS_CHECK(check_loop(a_, from_.entry->ino, to_.parent));
    if (to_dir) ETCFS_CHECK(check_loop(a_, to_.entry->ino, from_.parent));
    return {};
  }

  void put_entry(Transaction& txn, Side& side, const DirEntry& source, std::uint64_t cookie,
                 Ino old_parent) {
    txn.put_entry(*side.dir, side.name, {source.ino, cookie, source.type});
    kernel_.note_moved(*side.dir, side.name, source, old_parent);
  }

  void moved(Transaction& txn, InodeState& inode, Ino parent) {
    inode.rec.ctime = when_;
    if (inode.is_dir()) inode.rec.parent = parent;
    if (!inode.gone) d_.writer.put(txn, inode);
  }

  void finish_dirs(Transaction& txn) {
    d_.writer.put_modified(txn, *from_.dir->dir(), when_);
    if (cross()) d_.writer.put_modified(txn, *to_.dir->dir(), when_);
  }

  Result<StepNo> replace() {
    Transaction txn(d_.store);
    InodeRef whiteout;
    const std::int64_t new_entry = to_.entry ? 0 : meta::entry_usage(to_.name);
    if (from_.whiteout) {
      const NewInode what{.mode = S_IFCHR, .entry_usage = new_entry};
      ETCFS_TRY(whiteout, d_.allocator.create(a_, caller_, *from_.dir, what, txn));
    } else {
      ETCFS_CHECK(a_.require_quota(to_.dir->dir()->rec.volume,
                                   {.metadata = new_entry - meta::entry_usage(from_.name)}));
    }
    const DirEntry source = *from_.entry;
    const bool dir = source.type == kDir;
    std::uint64_t cookie;
    if (to_.entry && !Damage::is_placeholder(to_.entry->ino)) {
      // The name keeps its place in listings, so that none of them misses it.
      cookie = to_.entry->cookie;
      if (to_.entry->type == kDir) {
        d_.deleter.delete_directory(*d_.cache.find_family(to_.entry->ino.family()), txn);
        to_.dir->dir()->rec.nlink--;
      } else {
        d_.reaper.drop_link(to_.inode, when_, txn);
      }
    } else {
      cookie = to_.dir->dir()->rec.next_cookie++;
    }
    if (whiteout) {
      const DirEntry entry{.ino = whiteout->ino,
                           .type = static_cast<std::uint8_t>(FileType::kChar)};
      put_entry(txn, from_, entry, source.cookie, {});
      d_.writer.put(txn, *whiteout);
    } else {
      txn.erase_entry(*from_.dir, from_.name);
    }
    put_entry(txn, to_, source, cookie, from_.inode->rec.parent);
    if (dir && cross()) {
      from_.dir->dir()->rec.nlink--;
      to_.dir->dir()->rec.nlink++;
    }
    moved(txn, *from_.inode, to_.parent);
    finish_dirs(txn);
    return txn.commit();
  }

  StepNo exchange() {
    Transaction txn(d_.store);
    const DirEntry one = *from_.entry, two = *to_.entry;
    put_entry(txn, from_, two, one.cookie, to_.inode->rec.parent);
    put_entry(txn, to_, one, two.cookie, from_.inode->rec.parent);
    if (cross() && (one.type == kDir) != (two.type == kDir)) {
      const int shift = one.type == kDir ? 1 : -1;
      from_.dir->dir()->rec.nlink -= shift;
      to_.dir->dir()->rec.nlink += shift;
    }
    moved(txn, *from_.inode, to_.parent);
    moved(txn, *to_.inode, from_.parent);
    finish_dirs(txn);
    return txn.commit();
  }

  const RenameOp::Deps& d_;
  KernelCoherence::Rename& kernel_;
  const Caller& caller_;
  Attempt& a_;
  Side from_, to_;
  RenameMode mode_;
  NameBarrier& barrier_;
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
    at = fam->dir()->rec.parent;
  }
}

Result<void> RenameOp::rename(const Caller& caller, Ino parent, std::string_view name,
                              Ino new_parent, std::string_view new_name, RenameMode mode,
                              bool whiteout) {
  ETCFS_CHECK(check_name(name));
  ETCFS_CHECK(check_name(new_name));
  const RenameRequest asked{{parent, name}, {new_parent, new_name}, mode, whiteout};
  KernelCoherence::Rename request(d_.kernel, caller.pid, asked);
  NameBarrier barrier(d_.barriers);
  const auto body = [&](Attempt& a) -> Result<StepNo> {
    ETCFS_CHECK(request.admit());
    auto renamed =
        Rename(d_, request, caller, a, {.parent = parent, .name = name, .whiteout = whiteout},
               {.parent = new_parent, .name = new_name}, mode, barrier)
            .run();
    if (renamed) d_.reply_cache.record(caller, new_parent);  // nothing has blocked since the step
    return renamed;
  };
  for (;;) {
    const Result<StepNo> done = d_.runner.run_freeing(body);
    if (done) {
      request.finish();
      return d_.runner.finish(parent, *done);
    }
    if (done.error() != Reason::kWouldBlock) return done.error();
    if (!request.wait()) ETCFS_CHECK(barrier.flush_tree());
  }
}

}  // namespace etcfs::fs
