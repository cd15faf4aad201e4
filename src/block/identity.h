// The identity of a device (design section 6): mkfs writes a random token into block 0 and its hash
// into `super`; a mount compares, so that a wrong, renumbered, private or too small device is
// refused before anything is written to it.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "base/result.h"
#include "block/device.h"
#include "meta/schema/records.h"

namespace etcfs::block {

std::string sha256(std::string_view bytes);  // 32 raw bytes

// The last sector of block 0 holds the generation stamp (block/stamps) and is no part of the
// identity. Every `block` below is the 4096 bytes of block 0.
inline constexpr std::size_t kStampOffset = 3584, kStampBytes = 512;

Result<std::string> read_first_block(Device& device);  // blocks
// Durable on return. Blocks.
Result<void> write_first_block(Device& device, std::string_view block,
                               Time not_after = Time::max());
std::string identity_hash(std::string_view block);  // as `super` stores it

// Writes an identity, makes it stable, reads it back. Returns its hash. With `super`, the block
// also gets a signature for blkid and the fields that described_super() returns. Without, it has
// the layout of release 0.1. Blocks.
Result<std::string> write_identity(Device& device, const meta::Super* super = nullptr);

enum class Identity {
  kMatches,
  kDamaged,       // recognizably of this filesystem, with changed bytes
  kSuperDiffers,  // intact and of this filesystem, but `super` contradicts it
  kForeign,       // of another EtcFS filesystem
  kMissing,       // no EtcFS identity: another device, or the block was overwritten
};
Identity classify_identity(std::string_view block, const meta::Super& super);

// uuid, arena_blocks, overwrite, created and identity_hash, to rebuild a lost `super`. Nullopt for
// a block in which they are damaged, or that was written by release 0.1.
std::optional<meta::Super> described_super(std::string_view block);

// An intact block for `super`, with the stamp sector of `block`. Its hash differs from
// super.identity_hash only if a token of release 0.1 is lost; the caller then stores the new hash.
std::string repaired_identity(std::string_view block, const meta::Super& super);

// What `etcfsctl destroy` leaves of `block`: no signature, but the uuid and the stamp, by which a
// restore recognizes the device of its backup.
std::string erased_identity(std::string_view block, const meta::Super& super);

// The first block of the loop device behind a mount. blkid finds a UUID in it that is the same on
// all nodes, from which NFS servers make their file handles. It is not the shared device's UUID, so
// that /dev/disk/by-uuid keeps leading there.
std::string mount_signature(std::string_view filesystem_uuid);

// kWrongDevice: no token, another one, or fewer blocks than `super` says. Blocks.
Result<void> verify_device(Device& device, const meta::Super& super);
Result<void> verify_identity(Device& device, const meta::Super& super);  // ignores the size

}  // namespace etcfs::block
