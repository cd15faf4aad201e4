// The records of an empty filesystem, as `etcfsctl mkfs` leaves them.
#pragma once

#include <sys/stat.h>

#include "block/identity.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::sim {

inline constexpr const char* kFsName = "sim";

// For a device whose block 0 has never been written.
inline meta::Super blank_super(std::uint64_t device_bytes, std::uint64_t arena_bytes) {
  meta::Super super;
  super.uuid = std::string(16, 'u');
  super.arena_blocks = arena_bytes / kBlockBytes;
  super.device_blocks = device_bytes / kBlockBytes;
  super.identity_hash = block::sha256(std::string(kBlockBytes, '\0'));
  return super;
}

inline meta::Inode empty_root() {
  meta::Inode root;
  root.mode = S_IFDIR | 0755;
  root.nlink = 2;
  root.parent = kRootIno;
  root.birth_family = kRootFamily;
  root.birth_bound = 1;
  root.next_cookie = meta::kFirstCookie;
  return root;
}

inline meta::Txn mkfs_txn(const meta::Super& super, const meta::Inode& root = empty_root()) {
  const meta::Keys keys(kFsName);
  const Family next{kRootFamily.v + 1};
  return {.success = {meta::PutOp{keys.super(), meta::encode(super)},
                      meta::PutOp{keys.family_counter(), meta::encode_family_counter(next)},
                      meta::PutOp{keys.inode(kRootIno), meta::encode(root)}}};
}

}  // namespace etcfs::sim
