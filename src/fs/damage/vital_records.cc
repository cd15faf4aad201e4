#include "fs/damage/vital_records.h"

#include <sys/stat.h>

#include "meta/schema/barred_epoch.h"
#include "meta/schema/records.h"

namespace etcfs::fs {
namespace {

Result<bool> any_inode_from(const RangeReader& read, const meta::Keys& keys, Family first) {
  if (first.v >> 40 != 0) return false;
  ETCFS_TRY(const auto found, read({.key = keys.family_inodes(first),
                                    .end = meta::prefix_end(keys.all("i")),
                                    .limit = 1,
                                    .keys_only = true}));
  return !found.kvs.empty() && keys.parse_inode(found.kvs[0].key).has_value();
}

template <auto Decode>
bool decodes(std::string_view value) {
  return static_cast<bool>(Decode(value));
}

bool is_directory(std::string_view value) {
  const auto inode = meta::decode_inode(value);
  return inode && S_ISDIR(inode->mode);
}

bool is_sequence(std::string_view value) {
  const auto step = meta::decode_sequence(value);
  return step && step->v != 0 && meta::encode_sequence(*step) == value;
}

}  // namespace

Result<StoredCounter> read_family_counter(const RangeReader& read, const meta::Keys& keys) {
  for (Revision too_low;;) {
    ETCFS_TRY(const auto stored, read({.key = keys.family_counter()}));
    if (stored.kvs.empty() || stored.kvs[0].mod_revision == too_low) return Reason::kCorrupt;
    ETCFS_TRY(const Family next, meta::decode_family_counter(stored.kvs[0].value));
    ETCFS_TRY(const bool used, any_inode_from(read, keys, next));
    if (!used) return StoredCounter{next, stored.kvs[0].mod_revision};
    too_low = stored.kvs[0].mod_revision;  // unless another node has raised it meanwhile
  }
}

Result<std::string> find_damaged_vital_key(const RangeReader& read, const meta::Keys& keys,
                                           const NodeName& node) {
  struct Vital {
    std::string key;
    bool (*valid)(std::string_view);
    bool required = false;
  };
  // Without its epoch, a node would count from 1 again and revive its old locks.
  ETCFS_TRY(const auto sequence, read({.key = keys.seq(node)}));
  const bool has_committed = !sequence.kvs.empty();
  for (const Vital& vital :
       {Vital{keys.super(), decodes<meta::decode_super>, true},
        Vital{keys.inode(kRootIno), is_directory, true},
        Vital{keys.epoch(node), decodes<meta::decode_exact_epoch>, has_committed},
        Vital{keys.seq(node), is_sequence}, Vital{keys.beat(node), decodes<meta::decode_beat>}}) {
    ETCFS_TRY(const auto stored, read({.key = vital.key}));
    if (stored.kvs.empty() && vital.key == keys.super()) {
      ETCFS_TRY(const bool exists, any_inode_from(read, keys, kRootFamily));
      if (!exists) return Reason::kNotFound;
    }
    if (stored.kvs.empty() ? vital.required : !vital.valid(stored.kvs[0].value)) return vital.key;
  }
  const Result<StoredCounter> counter = read_family_counter(read, keys);
  if (counter) return std::string();
  if (counter.error() == Reason::kCorrupt) return keys.family_counter();
  return counter.error();
}

}  // namespace etcfs::fs
