#include "fs/rejoin/inode_versions.h"

#include <algorithm>

#include "cluster/fencing/lock_history.h"
#include "fs/lifecycle/fanout.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kInodesAtOnce = 64;
constexpr Nanos kHistoryTimeout = 20s;

}  // namespace

bool same_version(meta::Inode a, const meta::Inode& b) {
  a.birth_bound = b.birth_bound;
  a.atime = b.atime;                      // a read may set it; utimes(2) also changes the ctime
  a.external_blocks = b.external_blocks;  // a defragmentation may add or, on release 0.2, drop it
  return meta::encode(a) == meta::encode(b);
}

bool ends_rejoin(Reason reason) {
  return reason == Reason::kFenced || reason == Reason::kShutdown || reason == Reason::kTimeout ||
         reason == Reason::kUnavailable;
}

Result<void> for_each_inode(Lifecycle& lifecycle, std::span<const Ino> inodes,
                            const std::function<Result<void>(Ino)>& body) {
  return try_fan_out(lifecycle.fibers(), inodes.size(), kInodesAtOnce,
                     [&](std::size_t i) { return body(inodes[i]); });
}

Result<void> InodeVersions::load(Ino ino) {
  if (epoch_end_ == Revision{}) return {};
  const meta::RangeOp record{.key = d_.keys.inode(ino)};
  Result<meta::RangeReply> reply = d_.reader.range(record);
  if (reply && !reply->kvs.empty() && reply->kvs[0].mod_revision > epoch_end_)
    reply = d_.kv.range(record, epoch_end_, rt::now() + kHistoryTimeout);
  if (!reply) return ends_rejoin(reply.error()) ? reply.error() : Result<void>{};
  if (reply->kvs.empty()) return {};
  if (auto stored = meta::decode_inode(reply->kvs[0].value))
    known_[ino].stored = std::move(*stored);
  return {};
}

// The cache replaces an inode's object when the lock has been away.
bool InodeVersions::unchanged(const InodeRef& inode) {
  Known& known = known_[inode->ino];
  if (known.locked == inode) return true;
  if (!known.locked && !known.stored) return false;
  if (!same_version(inode->rec(), known.locked ? known.locked->rec() : *known.stored)) return false;
  known.locked = inode;
  return true;
}

Result<bool> InodeVersions::data_unchanged(const InodeState& file) {
  Known& known = known_[file.ino];
  if (known.data_checked || !known.stored) return true;  // the latter: this node has created it
  ETCFS_TRY(const bool changed, data_changed(file.ino, file.rec()));
  return known.data_checked = !changed;
}

Result<bool> InodeVersions::data_changed(Ino ino, const meta::Inode& record) {
  const VolumeId volume = record.volume;
  if (record.external_extents) {
    const std::string prefix = d_.keys.extents_of(ino);
    ETCFS_TRY(const auto changed, d_.reader.range({.key = prefix,
                                                   .end = meta::prefix_end(prefix),
                                                   .keys_only = true,
                                                   .since = Revision{epoch_end_.v + 1}}));
    if (!changed.kvs.empty()) return true;
  }
  // An overwrite in place commits the times at the latest when the writer releases
  // its lock. A writer that died has not done so.
  ETCFS_TRY(const bool in_place, was_ever_in_place(volume));
  ETCFS_TRY(const bool ended, in_place ? another_epoch_has_ended() : false);
  return ended ? others_may_have_locked(ino) : false;
}

Result<bool> InodeVersions::name_taken(Ino directory, std::string_view name, Ino ino) {
  const auto leads_to_it = [ino](const meta::RangeReply& reply) {
    if (reply.kvs.empty()) return false;
    const auto entry = meta::decode_dirent(reply.kvs[0].value);
    return entry && entry->ino == ino;
  };
  const meta::RangeOp entry{.key = d_.keys.dirent(directory, name)};
  ETCFS_TRY(const meta::RangeReply now, d_.reader.range(entry));
  if (now.kvs.empty() || now.kvs[0].mod_revision <= epoch_end_ || leads_to_it(now)) return false;
  if (epoch_end_ == Revision{}) return true;
  const auto then = d_.kv.range(entry, epoch_end_, rt::now() + kHistoryTimeout);
  if (!then) return ends_rejoin(then.error()) ? Result<bool>(then.error()) : true;
  return leads_to_it(*then);
}

Result<bool> InodeVersions::record_unchanged(Ino ino) {
  if (epoch_end_ == Revision{}) return false;
  const meta::RangeOp record{.key = d_.keys.inode(ino)};
  ETCFS_TRY(const meta::RangeReply now, d_.reader.range(record));
  if (!now.kvs.empty() && now.kvs[0].mod_revision <= epoch_end_) return true;
  const auto then = d_.kv.range(record, epoch_end_, rt::now() + kHistoryTimeout);
  if (!then) return ends_rejoin(then.error()) ? Result<bool>(then.error()) : false;
  if (now.kvs.empty() || then->kvs.empty()) return now.kvs.empty() && then->kvs.empty();
  const auto before = meta::decode_inode(then->kvs[0].value);
  const auto after = meta::decode_inode(now.kvs[0].value);
  return before && after && same_version(*before, *after);
}

Result<bool> InodeVersions::others_may_have_locked(Ino ino) {
  const auto others = cluster::file_locks_of_others(d_.kv, d_.keys, d_.guard.node(), ino.family(),
                                                    epoch_end_, rt::now() + kHistoryTimeout);
  ETCFS_CHECK(d_.reader.may_wait());
  return !others || others->at(ino.index()) == meta::LockMode::kExclusive;
}

Result<bool> InodeVersions::was_ever_in_place(VolumeId volume) {
  if (d_.overwrite == meta::Overwrite::kInPlace) return true;
  if (volume == VolumeId{}) return false;
  ETCFS_TRY(const auto stored, d_.reader.range({.key = meta::VolumeKeys(d_.keys).volume(volume)}));
  if (stored.kvs.empty()) return true;
  const auto record = meta::decode_volume(stored.kvs[0].value);
  return !record || record->overwrite.has_value();
}

Result<bool> InodeVersions::another_epoch_has_ended() {
  const std::string prefix = d_.keys.all("epoch");
  ETCFS_TRY(const auto epochs, d_.reader.range({.key = prefix, .end = meta::prefix_end(prefix)}));
  return std::ranges::any_of(epochs.kvs, [&](const meta::KeyValue& epoch) {
    return epoch.mod_revision > epoch_end_ && epoch.key != d_.keys.epoch(d_.guard.node());
  });
}

}  // namespace etcfs::fs
