#include "fs/rejoin/step_replayer.h"

#include <algorithm>
#include <memory>

#include "fs/bodies/rename_body.h"
#include "meta/schema/forwarding.h"
#include "meta/schema/usage.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::fs {
namespace {

// Size and extents follow from the file's data, and the inode numbers belong to the lock holder.
void copy_attributes(const meta::Inode& from, meta::Inode& to) {
  to.mode = from.mode;
  to.uid = from.uid;
  to.gid = from.gid;
  to.atime = from.atime;
  to.mtime = from.mtime;
  to.ctime = from.ctime;
  to.xattrs = from.xattrs;
  to.flags = from.flags;
  to.parent = from.parent;
  to.next_cookie = from.next_cookie;
}

}  // namespace

TreeChange TreeChange::of(const meta::Keys& keys, const meta::KeptStep& kept) {
  TreeChange change{.step = kept.number, .at = kept.appended};
  const auto decode = [&](const meta::Mutation& mutation, auto decoder, auto& into) {
    if (!mutation.value) return;
    auto record = decoder(*mutation.value);
    if (record) into = std::move(*record);
    change.repeatable = change.repeatable && record;
  };
  const meta::VolumeKeys volume_keys(keys);
  for (const meta::Mutation& mutation : kept.step.mutations) {
    if (const auto ino = keys.parse_inode(mutation.key)) {
      change.inodes.push_back({*ino});
      decode(mutation, meta::decode_inode, change.inodes.back().record);
    } else if (auto entry = keys.parse_dirent(mutation.key)) {
      change.entries.push_back({entry->directory, std::move(entry->name)});
      decode(mutation, meta::decode_dirent, change.entries.back().record);
    } else if (meta::parse_receipt_key(keys, mutation.key)) {
      change.forwarded = true;
    } else if (const auto key = volume_keys.parse(mutation.key)) {
      change.repeatable = change.repeatable && key->kind == meta::VolumeKey::Kind::kUsage;
      change.volume = key->volume;
    }
  }
  // A new inode has its birth time as its ctime, and the step also stores its directory.
  for (InodeChange& inode : change.inodes) {
    const auto has_entry_in_it = [&](const EntryChange& e) { return e.directory == inode.ino; };
    const bool is_parent =
        inode.ino.is_directory() &&
        (change.entries.empty() || std::ranges::any_of(change.entries, has_entry_in_it));
    inode.created = change.inodes.size() > 1 && !is_parent && inode.record &&
                    inode.record->btime == inode.record->ctime;
  }
  return change;
}

bool TreeChange::publishes() const {
  return std::ranges::any_of(entries, [this](const EntryChange& entry) {
    return entry.record && std::ranges::none_of(inodes, [&](const InodeChange& inode) {
             return inode.created && inode.ino == entry.record->ino;
           });
  });
}

bool TreeChange::only_deletes() const {
  const auto adds = [](const EntryChange& entry) { return entry.record.has_value(); };
  const auto stays = [](const InodeChange& inode) {
    return inode.record && inode.record->nlink > 0;
  };
  return entries.empty() ? std::ranges::none_of(inodes, stays)
                         : std::ranges::none_of(entries, adds);
}

Result<void> StepReplayer::replay(const TreeChange& change) {
  if (!change.repeatable) return Reason::kNotSupported;
  return d_.runner.run(Access::kChange, [&](Attempt& a) -> Result<void> {
    ETCFS_TRY(const Inodes inodes, lock(a, change));
    ETCFS_CHECK(check(a, change, inodes));
    Transaction txn(d_.store);
    for (const auto& [directory, name, record] : change.entries) {
      FamilyState& family = d_.cache.family(directory.family());
      if (record)
        txn.put_entry(family, name,
                      {record->ino, record->cookie, static_cast<std::uint8_t>(record->type)});
      else
        txn.erase_entry(family, name);
    }
    for (std::size_t i = 0; i < inodes.size(); ++i) {
      if (inodes[i])
        update(inodes[i], change.inodes[i], !change.entries.empty(), txn);
      else if (change.inodes[i].created)
        create(change.inodes[i], txn);
    }
    txn.commit();
    return {};
  });
}

Result<StepReplayer::Inodes> StepReplayer::lock(Attempt& a, const TreeChange& change) {
  Inodes inodes;
  bool missing = false;
  for (const TreeChange::InodeChange& wanted : change.inodes) {
    const Result<InodeRef> inode = a.inode(wanted.ino, LockMode::kExclusive);
    if (!inode && inode.error() == Reason::kRetry)
      missing = true;
    else if (!inode && inode.error() != Reason::kStale)
      return inode.error();
    inodes.push_back(inode.value_or(nullptr));
    // Other nodes check for loops under this lock.
    if (inode && wanted.record && wanted.record->parent != (*inode)->rec().parent)
      missing = !a.names(kRenameFamily, LockMode::kExclusive) || missing;
  }
  if (missing) return Reason::kRetry;
  return inodes;
}

Result<void> StepReplayer::check(Attempt& a, const TreeChange& change, const Inodes& inodes) {
  VolumeId volume;
  Amount growth;
  for (std::size_t i = 0; i < inodes.size(); ++i) {
    const auto& [ino, record, created] = change.inodes[i];
    const InodeRef& inode = inodes[i];
    const bool unused = change.concerns_unused_file(change.inodes[i], d_.opens);
    if (inode && !unused) ETCFS_CHECK(a.may_change(*inode));
    if (inode ? !versions_.unchanged(inode) : !created && !unused) return Reason::kExists;
    if (inode && inode->is_dir() && record && record->birth_family != inode->rec().birth_family)
      return Reason::kNotSupported;
    if (inode && inode->is_dir() && !record && !a.complete(d_.cache.family(ino.family())))
      return Reason::kRetry;
    if (inode && inode->is_dir() && record && record->parent != inode->rec().parent)
      ETCFS_CHECK(check_loop(a, ino, record->parent));
    if (!record || (!inode && !created)) continue;
    if (inode) ETCFS_CHECK(a.require_transfer(inode, record->uid, record->gid));
    volume = record->volume;
    growth =
        growth + meta::inode_usage(*record) - (inode ? meta::inode_usage(inode->rec()) : Amount{});
  }
  for (const TreeChange::EntryChange& entry : change.entries) {
    FamilyState* directory = a.names(entry.directory.family(), LockMode::kExclusive);
    if (!directory) return Reason::kRetry;
    const auto found = a.existing(*directory, entry.name);
    if (!found && found.error() == Reason::kRetry) return Reason::kRetry;
    growth.metadata +=
        (entry.record.has_value() - found.has_value()) * meta::entry_usage(entry.name);
  }
  return a.require_quota(volume, growth);
}

void StepReplayer::create(const TreeChange::InodeChange& change, Transaction& txn) {
  const auto inode =
      std::make_shared<InodeState>(change.ino, *change.record, InodeState::Origin::kCreated);
  txn.put_inode(*inode);
  FamilyState& family = d_.cache.family(change.ino.family());
  if (inode->is_dir()) family.numbers.resume_at(inode->rec().birth_bound);
  d_.cache.insert(family, inode);
  versions_.note_created(inode);
  if (inode->rec().nlink == 0) txn.put_orphan(change.ino);
}

void StepReplayer::update(const InodeRef& inode, const TreeChange::InodeChange& change,
                          bool with_entries, Transaction& txn) {
  if (inode->is_dir() && !change.record)
    return d_.deleter.delete_directory(d_.cache.family(inode->ino.family()), txn);
  std::uint32_t links = inode->rec().nlink;  // an earlier change of it may have been discarded
  if (with_entries) links = change.record ? change.record->nlink : 0;
  if (change.record) copy_attributes(*change.record, txn.edit(*inode));
  if (!inode->is_dir() && links < inode->rec().nlink)
    return d_.reaper.drop_link(inode, inode->rec().ctime, txn);
  if (!change.record) return d_.reaper.enqueue(inode->ino);
  if (inode->rec().nlink == 0 && links > 0) txn.erase_orphan(inode->ino);
  d_.writer.change(txn, *inode, [links](meta::Inode& rec) { rec.nlink = links; });
}

}  // namespace etcfs::fs
