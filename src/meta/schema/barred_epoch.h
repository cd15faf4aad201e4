// A barred epoch is one that `etcfsctl fence` is ending without the node's cooperation.
//
// Its record has a second field. Every release still decodes the same epoch, so no lock moves. But
// guards compare the record's bytes, so the node can neither commit nor renew its lease. A bar is
// never removed: the epoch is raised once the lease has expired.
#pragma once

#include <string>
#include <string_view>

#include "meta/schema/records.h"

namespace etcfs::meta {

inline std::string encode_epoch(Epoch epoch, bool barred) {
  return encode_epoch(epoch) + (barred ? "\x10\x01" : "");  // field 2 of EpochRecord
}

inline bool is_barred(std::string_view record) {
  const Result<Epoch> epoch = decode_epoch(record);
  return epoch && record == encode_epoch(*epoch, /*barred=*/true);
}

// Transactions compare the bytes of an epoch, so no other encoding works.
inline Result<Epoch> decode_exact_epoch(std::string_view record) {
  ETCFS_TRY(const Epoch epoch, decode_epoch(record));
  if (epoch.v == 0 || record != encode_epoch(epoch, is_barred(record))) return Reason::kCorrupt;
  return epoch;
}

}  // namespace etcfs::meta
