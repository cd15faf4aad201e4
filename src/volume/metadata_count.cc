// With the feature, every node adds its changes to its usage key. The error of the keys' sum is
// therefore the same at every revision, and can be measured at one and corrected at a later one.
#include "volume/metadata_count.h"

#include "meta/schema/usage.h"
#include "rt/rt.h"

namespace etcfs::volume {
namespace {

Result<std::int64_t> uncounted_metadata(const Catalog& catalog, VolumeId id) {
  ETCFS_TRY(const Revision at, catalog.revision());
  ETCFS_TRY(const auto families, catalog.families(id, at));
  ETCFS_TRY(const meta::Amount stored, catalog.usage(id, at));
  std::int64_t bytes = -stored.metadata;
  const auto add = [&](const meta::KeyValue& record) -> Result<void> {
    bytes += meta::record_usage(catalog.tree_keys(), record).metadata;
    return {};
  };
  for (const char* kind : {"d", "i", "x"}) ETCFS_CHECK(catalog.scan_tree(kind, families, at, add));
  return bytes;
}

}  // namespace

Result<void> count_metadata(meta::Kv& kv, const Catalog& catalog, VolumeId id,
                            std::uint64_t etcd_quota, Nanos timeout) {
  const meta::VolumeKeys& keys = catalog.keys();
  ETCFS_TRY(const std::int64_t correction, uncounted_metadata(catalog, id));
  for (;;) {
    auto volume = catalog.volume(id);
    if (!volume) return volume.error() == Reason::kNotFound ? Result<void>() : volume.error();
    meta::Volume& record = volume->record;
    if (record.metadata_limit != meta::MetadataLimit::kUncounted) return {};
    ETCFS_TRY(const auto stored, catalog.get(keys.folded_usage(id)));
    ETCFS_TRY(meta::Amount folded, meta::decode_amount(stored ? stored->value : ""));
    ETCFS_TRY(const meta::Amount usage, catalog.usage(id));
    folded.metadata += correction;
    record.metadata_limit = meta::MetadataLimit::kAutomatic;
    record.limit.metadata =
        meta::automatic_metadata_limit(record.limit, usage.metadata + correction, etcd_quota);
    // The recall takes back the allowances that the nodes got while there was no limit.
    const meta::TxnOutcome outcome =
        kv.txn({.compares = {{.key = keys.volume(id), .number = volume->modified.v},
                             {.key = keys.job(meta::JobKind::kChange, id)},
                             {.key = keys.folded_usage(id),
                              .number = stored ? stored->mod_revision.v : 0}},
                .success = {meta::PutOp{keys.volume(id), meta::encode(record)},
                            meta::PutOp{keys.folded_usage(id), meta::encode(folded)},
                            meta::PutOp{keys.recall(id)}}},
               rt::now() + timeout);
    if (!outcome.done()) return outcome.reason;
    if (outcome.reply.succeeded) return {};
    rt::sleep_for(20ms);  // a rollback may have locked the record
  }
}

}  // namespace etcfs::volume
