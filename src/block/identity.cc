// The layout of block 0 is in docs/format/README.md.
#include "block/identity.h"

#include <openssl/evp.h>

#include <cstring>

#include "base/assert.h"
#include "block/little_endian.h"
#include "rt/rt.h"

namespace etcfs::block {
namespace {

constexpr std::string_view kText = "EtcFS device, format 1. Its metadata is in etcd.\n";
constexpr std::size_t kTokenAt = 512, kTokenBytes = 32;
constexpr std::size_t kSignatureAt = 1024;
constexpr std::size_t kDescriptionAt = 2048, kDescriptionBytes = 48, kUuidBytes = 16;

std::string_view token_of(std::string_view block) { return block.substr(kTokenAt, kTokenBytes); }

std::string plain_block(std::string_view token) {
  std::string block(kBlockBytes, '\0');
  block.replace(0, kText.size(), kText);
  block.replace(kTokenAt, kTokenBytes, token);
  return block;
}

// The header of an external ext4 journal that no program can open (docs/decisions). The offsets are
// those of struct ext2_super_block.
void add_signature(std::string& block, std::string_view uuid, std::string_view label = "EtcFS") {
  store_le(block, kSignatureAt + 24, 2, 4);           // s_log_block_size: 4 KiB
  store_le(block, kSignatureAt + 56, 0xef53, 2);      // s_magic
  store_le(block, kSignatureAt + 76, 9999, 4);        // s_rev_level: none that exists
  store_le(block, kSignatureAt + 96, 0x80000008, 4);  // s_feature_incompat: journal, and unassigned
  block.replace(kSignatureAt + 104, kUuidBytes, uuid);
  block.replace(kSignatureAt + 120, label.size(), label);
}

// Depends only on fields that never change, so the block and `super` can each restore the other.
std::string described_block(const meta::Super& super) {
  ETCFS_ASSERT(super.uuid.size() == kUuidBytes);
  std::string description = super.uuid;
  description.resize(kDescriptionBytes);
  store_le(description, 16, super.arena_blocks);
  store_le(description, 24, static_cast<std::uint64_t>(super.overwrite));
  store_le(description, 32, static_cast<std::uint64_t>(super.created.sec));
  store_le(description, 40, super.created.nsec);
  std::string block = plain_block(sha256(description));
  block.replace(kDescriptionAt, kDescriptionBytes, description);
  add_signature(block, super.uuid);
  return block;
}

// The original of a damaged block of release 0.1, if at most one byte of its token has changed.
std::optional<std::string> recover_plain_block(std::string_view block, std::string_view hash) {
  std::string candidate = plain_block(token_of(block));
  for (std::size_t at = kTokenAt; at < kTokenAt + kTokenBytes; ++at) {
    for (int change = 0; change < 256; ++change) {
      candidate[at] = static_cast<char>(block[at] ^ change);
      if (sha256(candidate) == hash) return candidate;
    }
    candidate[at] = block[at];
  }
  return std::nullopt;
}

}  // namespace

std::string sha256(std::string_view bytes) {
  std::string out(32, '\0');
  unsigned length = 0;
  const int ok =
      ::EVP_Digest(bytes.data(), bytes.size(), reinterpret_cast<unsigned char*>(out.data()),
                   &length, ::EVP_sha256(), nullptr);
  ETCFS_ASSERT(ok == 1 && length == out.size());
  return out;
}

Result<std::string> read_first_block(Device& device) {
  Buffer buffer = Buffer::allocate(kBlockBytes);
  ETCFS_CHECK(device.read(0, buffer.span()));
  return std::string(reinterpret_cast<const char*>(buffer.data()), kBlockBytes);
}

Result<void> write_first_block(Device& device, std::string_view block, Time not_after) {
  ETCFS_ASSERT(block.size() == kBlockBytes);
  Buffer buffer = Buffer::allocate(kBlockBytes);
  std::memcpy(buffer.data(), block.data(), kBlockBytes);
  const std::span<const std::byte> piece = buffer.span();
  return device.write(0, {&piece, 1}, {.not_after = not_after, .durable = true});
}

std::string identity_hash(std::string_view block) {
  std::string unstamped(block.substr(0, kStampOffset));
  unstamped.resize(kBlockBytes);
  return sha256(unstamped);
}

Result<std::string> write_identity(Device& device, const meta::Super* super) {
  std::string token(kTokenBytes, '\0');
  for (std::size_t i = 0; i < kTokenBytes; i += 8)
    store_le(token, i, rt::Runtime::current().random());
  const std::string block = super ? described_block(*super) : plain_block(token);
  ETCFS_CHECK(write_first_block(device, block));
  ETCFS_TRY(const std::string back, read_first_block(device));
  if (back != block) return Reason::kIo;
  return identity_hash(block);
}

std::optional<meta::Super> described_super(std::string_view block) {
  const std::string_view description = block.substr(kDescriptionAt, kDescriptionBytes);
  if (sha256(description) != token_of(block)) return std::nullopt;
  meta::Super super;
  super.uuid = description.substr(0, kUuidBytes);
  super.arena_blocks = load_le(description, 16);
  super.overwrite = static_cast<meta::Overwrite>(load_le(description, 24));
  super.created = {static_cast<std::int64_t>(load_le(description, 32)),
                   static_cast<std::uint32_t>(load_le(description, 40))};
  super.identity_hash = identity_hash(described_block(super));
  return super;
}

Identity classify_identity(std::string_view block, const meta::Super& super) {
  const bool intact = identity_hash(block) == super.identity_hash;
  const std::string expected = described_block(super);
  const bool same_token = token_of(block) == token_of(expected);
  if (const auto described = described_super(block)) {
    const bool same_hash = described->identity_hash == super.identity_hash;
    if (same_hash && same_token) return intact ? Identity::kMatches : Identity::kDamaged;
    return same_hash || described->uuid == super.uuid ? Identity::kSuperDiffers
                                                      : Identity::kForeign;
  }
  if (intact) return Identity::kMatches;
  if (same_token || block.find(super.uuid) != std::string_view::npos ||
      recover_plain_block(block, super.identity_hash))
    return Identity::kDamaged;
  const bool has_token = token_of(block).find_first_not_of('\0') != std::string_view::npos;
  return block.starts_with(kText) && has_token ? Identity::kForeign : Identity::kMissing;
}

std::string repaired_identity(std::string_view block, const meta::Super& super) {
  std::string repaired = described_block(super);
  if (identity_hash(repaired) != super.identity_hash)
    repaired = recover_plain_block(block, super.identity_hash).value_or(repaired);
  return repaired.replace(kStampOffset, kStampBytes, block.substr(kStampOffset));
}

std::string erased_identity(std::string_view block, const meta::Super& super) {
  constexpr std::size_t kErasedUuidAt = 3072;
  std::string erased(kStampOffset, '\0');
  erased.replace(kErasedUuidAt, super.uuid.size(), super.uuid);
  return erased.append(block.substr(kStampOffset));
}

std::string mount_signature(std::string_view filesystem_uuid) {
  std::string block(kBlockBytes, '\0');
  add_signature(block, sha256(std::string("mount").append(filesystem_uuid)).substr(0, kUuidBytes),
                "EtcFS-mount");
  return block;
}

Result<void> verify_device(Device& device, const meta::Super& super) {
  if (device.size_bytes() / kBlockBytes < super.device_blocks) return Reason::kWrongDevice;
  return verify_identity(device, super);
}

Result<void> verify_identity(Device& device, const meta::Super& super) {
  ETCFS_TRY(const std::string block, read_first_block(device));
  if (identity_hash(block) != super.identity_hash) return Reason::kWrongDevice;
  return {};
}

}  // namespace etcfs::block
