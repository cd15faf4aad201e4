#include "ctl/backup/restore.h"

#include <fmt/format.h>

#include <algorithm>

#include "block/stamps/device_check.h"
#include "ctl/backup/records.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/output.h"
#include "ctl/progress/waiting.h"
#include "ctl/session.h"
#include "meta/commit_stream.h"
#include "meta/schema/repair_mark.h"
#include "volume/bulk_writer.h"
#include "volume/catalog.h"

namespace etcfs::ctl::backup {
namespace {

constexpr unsigned kMaxRestores = 1000;  // of one backup
// An erased identity no longer counts the restores. This is more than it can have counted.
constexpr unsigned kAssumedRestores = kMaxRestores / 2;
// Each restore of a backup skips so many numbers, which the lost history may have used.
// Reservation keys have 24 bits of the epoch, and must differ from those of the old nodes too.
constexpr std::uint64_t kEpochGap = std::uint64_t{1} << 20;
constexpr std::uint64_t kFamilyGap = std::uint64_t{1} << 28, kSnapshotGap = std::uint64_t{1} << 32;
// A restore starts its write of block 0 at most so long after it has confirmed its claim.
constexpr Nanos kWriteWindow = 2s;
constexpr Nanos kRetryPause = 100ms;
constexpr std::size_t kUuidBytes = 16, kMostTxnOps = 64;

Err device_error(std::string_view action, Reason reason) {
  return Err(Reason::kIo,
             fmt::format("cannot {} the device: {}", action,
                         reason == Reason::kConflict ? "a persistent reservation prevents it"
                                                     : reason_text(reason)));
}

std::string backup_id(const Header& header) {
  const std::string hash = block::sha256(header.super.uuid + header.snapshot.token_hash);
  return uuid_text(hash.substr(0, kUuidBytes));
}

std::string derived_uuid(const Header& header, unsigned ordinal) {
  return block::sha256(fmt::format("{} {}", backup_id(header), ordinal)).substr(0, kUuidBytes);
}

meta::Super derived_super(const Header& header, unsigned ordinal) {
  meta::Super super = header.super;
  super.uuid = derived_uuid(header, ordinal);
  super.identity_hash =
      block::identity_hash(block::repaired_identity(std::string(kBlockBytes, '\0'), super));
  return super;
}

// A power cut can leave any mix of the old and the new block's sectors.
std::optional<unsigned> count_restores(std::string_view block, const Header& header) {
  const auto belongs_to = [block](const meta::Super& super) {
    const block::Identity identity = block::classify_identity(block, super);
    return identity == block::Identity::kMatches || identity == block::Identity::kDamaged;
  };
  if (block::identity_hash(block) == header.super.identity_hash) return 0;
  for (unsigned ordinal = kMaxRestores; ordinal > 0; --ordinal)
    if (block.find(derived_uuid(header, ordinal)) != std::string_view::npos) return ordinal;
  if (belongs_to(header.super) || belongs_to(derived_super(header, 1))) return 0;
  return std::nullopt;
}

meta::Compare has_value(std::string key, std::string value) {
  return {
      .target = meta::Compare::Target::kValue, .key = std::move(key), .value = std::move(value)};
}

std::uint64_t skip(unsigned ordinal, std::uint64_t gap, std::uint64_t room) {
  return std::min(ordinal * gap, room / 2);
}

}  // namespace

Result<bool> unfinished_restore(meta::Kv& kv, const meta::Keys& keys, Time deadline) {
  ETCFS_TRY(const meta::RangeReply reply, kv.range({.key = restore_key(keys)}, {}, deadline));
  return !reply.kvs.empty();
}

Result<DeviceView> inspect_device(block::Device& device, const Header& header, bool adopt) {
  Result<std::string> block = block::read_first_block(device);
  if (!block) return device_error("read", block.error());
  const bool zeros = block->find_first_not_of('\0') == std::string::npos;
  const std::optional<unsigned> restores =
      zeros ? kAssumedRestores : count_restores(*block, header);
  if (zeros && !adopt && has_token(device, header).value_or(false))
    return Err(Reason::kWrongDevice,
               "the device has no EtcFS identity, but it has the backup's snapshot; if nothing "
               "has used it since this filesystem did, and no other backup was restored on it, "
               "pass --adopt-device");
  if (!restores || (zeros && !adopt))
    return Err(Reason::kWrongDevice,
               block::classify_identity(*block, header.super) == block::Identity::kMissing
                   ? "this is the wrong device: it has no EtcFS identity"
                   : "this is the wrong device: it has another EtcFS filesystem, or another "
                     "backup has been restored on it since");
  const std::uint64_t needed = header.super.device_blocks << kBlockShift;
  if (device.size_bytes() < needed)
    return Err(Reason::kWrongDevice,
               fmt::format("the device is too small: it has {} bytes, and the filesystem {}",
                           device.size_bytes(), needed));
  const Result<bool> kept = has_token(device, header);
  if (!kept) return device_error("read", kept.error());
  if (!*kept)
    return Err(Reason::kNotFound,
               "the backup's snapshot was deleted, so other data may be in its blocks; use a "
               "later backup");
  if (block::era_of(*block) > header.era)
    return Err(Reason::kNotFound,
               "fsck has since joined this device to another state of etcd, so other data may "
               "be in the backup's blocks; use a later backup");
  if (*restores == kMaxRestores)
    return Err(Reason::kInvalid,
               fmt::format("one backup can be restored only {} times", kMaxRestores));
  return DeviceView{std::move(*block), *restores, zeros};
}

// Empty if the key is absent.
Result<std::string> Restore::read(const std::string& key) const {
  ETCFS_TRY(const meta::RangeReply reply, kv_.range({.key = key}, {}, rt::now() + timeout_));
  return reply.kvs.empty() ? std::string() : reply.kvs.front().value;
}

Result<void> Restore::inspect_etcd(const DeviceView& view) {
  ETCFS_TRY(earlier_claim_, read(restore_key(keys_)));
  if (!earlier_claim_.empty() && !earlier_claim_.starts_with(backup_id(backup_.header)))
    return Err(Reason::kExists,
               "etcd has an unfinished restore of another backup under this name: repeat that "
               "restore, or delete its keys with etcfsctl destroy");
  ETCFS_TRY(const bool taken, name_taken(kv_, keys_, rt::now() + timeout_));
  if (taken && earlier_claim_.empty())
    return Err(Reason::kExists,
               "etcd has a filesystem of this name, and a restore never replaces one; see "
               "etcfsctl destroy");
  const auto names = list_filesystems(kv_, rt::now() + timeout_);
  if (!names) return names.error() == Reason::kAccess ? Result<void>() : names.error();
  for (const std::string& name : *names) {
    ETCFS_TRY(const std::string stored, read(meta::Keys(name).super()));
    const Result<meta::Super> super = meta::decode_super(stored);
    if (super && super->identity_hash == block::identity_hash(view.block))
      return Err(Reason::kExists,
                 fmt::format("filesystem '{}' in this etcd uses the device", name));
  }
  return {};
}

Result<void> Restore::require_idle(const DeviceView& view) {
  const Result<std::string> block = block::read_first_block(device_);
  if (!block) return device_error("read", block.error());
  if (*block == view.block) return {};
  return Err(Reason::kBusy,
             "a node or another restore is writing to the device (its generation stamp has "
             "changed): stop or fence every node first");
}

// Returns whether the compares held. They may have failed because an earlier attempt was applied.
Result<bool> Restore::commit(const meta::Txn& txn) const {
  for (const Time end = rt::now() + timeout_;; rt::sleep_for(kRetryPause)) {
    const meta::TxnOutcome outcome = kv_.txn(txn, rt::now() + timeout_ / 2);
    if (outcome.done()) return outcome.reply.succeeded;
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused || outcome.reason == Reason::kMetadataFull)
      return outcome.reason;
    if (rt::now() >= end) return Reason::kTimeout;
  }
}

std::vector<meta::Compare> Restore::guards() const {
  return {has_value(restore_key(keys_), claim_), {.key = keys_.super()}};
}

Result<void> Restore::claim() {
  claim_ = fmt::format("{} {:016x}", backup_id(backup_.header), rt::Runtime::current().random());
  meta::Txn txn{.success = {meta::PutOp{restore_key(keys_), claim_}}};
  if (earlier_claim_.empty()) {
    const std::string epochs = keys_.all("epoch");
    txn.compares = {{.key = keys_.prefix(), .end = epochs},
                    {.key = meta::prefix_end(epochs), .end = meta::prefix_end(keys_.prefix())}};
  } else {
    txn.compares = {has_value(restore_key(keys_), earlier_claim_)};
  }
  ETCFS_CHECK(commit(txn));
  ETCFS_TRY(const std::string stored, read(restore_key(keys_)));
  return stored == claim_ ? Result<void>() : Reason::kConflict;
}

Result<void> Restore::load(unsigned ordinal, const OnProgress& on_progress) {
  const Header& header = backup_.header;
  Time alive = rt::now();
  // The last two batches may start long after the last put, if etcd had to compact before.
  unsigned late_attempts = 0;
  const auto go_on = [&] {
    return rt::now() < alive + 2 * timeout_ || ++late_attempts <= 2 ? Result<void>()
                                                                    : Reason::kTimeout;
  };
  // etcd keeps the epochs of a destroyed filesystem, and they never decrease.
  ETCFS_TRY(auto epochs, volume::Catalog(kv_, keys_, go_on).epochs());
  for (const auto& [node, epoch] : header.epochs)
    epochs[node].v = std::max(epochs[node].v, epoch.v + ordinal * kEpochGap);
  ETCFS_TRY(const std::size_t txn_ops,
            meta::probe_txn_ops(kv_, keys_, kMostTxnOps, rt::now() + timeout_));

  volume::BulkWriter writer(kv_, txn_ops, guards(), go_on);
  const RecordSink put = [&](std::string key, std::string value) {
    alive = rt::now();
    late_attempts = 0;
    return writer.put(std::move(key), std::move(value));
  };
  for (const auto& [node, epoch] : epochs)
    ETCFS_CHECK(put(keys_.epoch(node), meta::encode_epoch(epoch)));
  const std::uint64_t family = header.next_family.v, snapshot = header.next_snapshot.v;
  const std::uint64_t border = meta::kFirstViewFamily.v;  // both counters run towards it
  ETCFS_CHECK(put(
      keys_.family_counter(),
      meta::encode_family_counter(Family{family + skip(ordinal, kFamilyGap, border - family)})));
  ETCFS_CHECK(put(meta::VolumeKeys(keys_).snapshot_counter(),
                  meta::encode_number(snapshot - skip(ordinal, kSnapshotGap, snapshot - border))));
  ETCFS_CHECK(for_each_record(backup_, keys_, put, on_progress));
  return writer.finish();
}

Result<void> Restore::write_identity(const DeviceView& view, const std::string& block) {
  for (const Time end = rt::now() + 2 * timeout_; rt::now() < end;) {
    const Time not_after = rt::now() + kWriteWindow;
    ETCFS_TRY(const std::string stored, read(restore_key(keys_)));
    if (stored != claim_) return Reason::kConflict;
    // The token is still there.
    ETCFS_CHECK(inspect_device(device_, backup_.header, view.adopted));
    ETCFS_CHECK(require_idle(view));
    const Result<void> written = block::write_first_block(device_, block, not_after);
    if (written) return require_idle({block});
    if (written.error() != Reason::kTooLate) return device_error("write to", written.error());
  }
  return Reason::kTimeout;
}

Result<void> Restore::publish(const meta::Super& super, const std::optional<std::string>& stamps) {
  meta::Txn txn{.compares = guards(),
                .success = {meta::PutOp{keys_.super(), meta::encode(super)},
                            meta::DeleteOp{restore_key(keys_)}}};
  if (stamps) txn.success.emplace_back(meta::PutOp{meta::stamp_key(keys_), *stamps});
  ETCFS_TRY(const bool applied, commit(txn));
  if (applied) return {};
  ETCFS_TRY(const std::string stored, read(keys_.super()));
  const Result<meta::Super> found = meta::decode_super(stored);
  return found && found->uuid == super.uuid ? Result<void>() : Reason::kConflict;
}

// The identity is written late, so that other backups stay valid if etcd cannot take this one.
Result<meta::Super> Restore::run_steps(const DeviceView& view, const OnProgress& on_progress) {
  ETCFS_CHECK(claim());
  const Time earlier_write_ends = rt::now() + (earlier_claim_.empty() ? 0s : 2 * kWriteWindow);
  const unsigned ordinal = view.restores + 1;
  ETCFS_CHECK(load(ordinal, on_progress));
  {
    const Waiting waiting("the last write of an interrupted restore to end");
    rt::sleep_until(earlier_write_ends);
  }

  const meta::Super super = derived_super(backup_.header, ordinal);
  const block::Restamp stamped =
      block::restamp({.super = super, .block = block::repaired_identity(view.block, super)});
  ETCFS_CHECK(write_identity(view, stamped.block));
  ETCFS_CHECK(publish(super, stamped.record));
  return super;
}

Result<meta::Super> Restore::run(const DeviceView& view, const OnProgress& on_progress) {
  Result<meta::Super> super = run_steps(view, on_progress);
  if (super || super.failure().has_message()) return super;
  switch (super.error()) {
    case Reason::kConflict:
      return Err(super.error(),
                 "another restore, mkfs or destroy has taken over this name in etcd");
    case Reason::kMetadataFull:
      return Err(
          super.error(),
          "etcd has no room for the filesystem: raise its quota and disarm any alarm NOSPACE");
    case Reason::kCorrupt:
    case Reason::kIo:
      return Err(super.error(), "the backup file " + damage_text(super.error()));
    default:
      return super;
  }
}

}  // namespace etcfs::ctl::backup
