// Names a quota, which is that of a volume or of one owner in it, and spells and parses its keys
// (docs/format/volumes.md).
#pragma once

#include <compare>
#include <optional>
#include <string>
#include <string_view>

#include "meta/schema/volume_keys.h"
#include "meta/schema/volumes.h"

namespace etcfs::meta {

struct QuotaId {
  // NOLINTNEXTLINE(google-explicit-constructor): a volume stands for its own quota
  QuotaId(VolumeId id = {}, std::optional<Owner> of = {}) : volume(id), owner(of) {}
  friend auto operator<=>(const QuotaId&, const QuotaId&) = default;

  VolumeId volume;
  std::optional<Owner> owner;  // the volume's own quota sorts before those of its owners
};

struct QuotaKey {
  enum class Kind { kMark, kLimit, kAllowance, kUsage, kFoldedUsage, kRecall };
  Kind kind = Kind::kMark;
  QuotaId id;     // a mark has no owner
  NodeName node;  // of an allowance or a usage
  Epoch epoch;
};

// Functions in the plural return the prefix of a range.
class QuotaKeys {
 public:
  explicit QuotaKeys(const Keys& keys) : prefix_(keys.prefix()), volumes_(keys) {}

  // Exists as long as the quota does, and changes with its limit: the volume's record, or its mark.
  std::string anchor(const QuotaId& id) const;
  std::string records(const QuotaId& id) const;  // the next three kinds
  std::string allowance(const QuotaId& id, std::string_view node, Epoch epoch) const;
  std::string usage(const QuotaId& id, std::string_view node, Epoch epoch) const;
  std::string folded_usage(const QuotaId& id) const;
  std::string allowances(const QuotaId& id) const;
  std::string recall(const QuotaId& id) const;

  std::string mark(VolumeId volume) const;  // the nodes count the usage of the volume's owners
  std::string marks() const;
  std::string limit(VolumeId volume, Owner owner) const;
  std::string limits(VolumeId volume) const;
  std::string owner_records(VolumeId volume) const;  // records() of all owners
  std::string owner_recalls(VolumeId volume) const;

  // Empty for a key of another kind, or a malformed one.
  std::optional<QuotaKey> parse(std::string_view key) const;

 private:
  std::string numbered(std::string_view kind, VolumeId volume) const;

  std::string prefix_;
  VolumeKeys volumes_;
};

struct OwnerMark {
  bool counted = false;   // the keys also have the files that are older than the mark
  bool metadata = false;  // the owners' metadata is counted and limited too

  OwnerCounting counting() const {
    return metadata ? OwnerCounting::kStartWithMetadata : OwnerCounting::kStart;
  }
};
std::string encode(OwnerMark mark);
Result<OwnerMark> decode_owner_mark(std::string_view bytes);
// It limits blocks, inodes or both, and nothing else.
Result<Amount> decode_owner_limit(std::string_view bytes);

std::string owner_text(Owner owner);  // such as "user 1000"

}  // namespace etcfs::meta
