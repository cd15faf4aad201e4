#include "csi/records.h"

#include <fmt/format.h>
#include <openssl/sha.h>

#include <array>
#include <cctype>
#include <sstream>

namespace etcfs::csi {
namespace {

constexpr std::string_view kLabelPrefix = "etcfs-csi/1 ";

std::array<unsigned char, SHA256_DIGEST_LENGTH> digest_of(const std::string& text) {
  std::array<unsigned char, SHA256_DIGEST_LENGTH> digest{};
  ::SHA256(reinterpret_cast<const unsigned char*>(text.data()), text.size(), digest.data());
  return digest;
}

std::string text_of(const Ownership& owner) {
  return fmt::format("{:o} {} {}", owner.mode, owner.uid, owner.gid);
}

std::istream& operator>>(std::istream& fields, Ownership& owner) {
  return fields >> std::oct >> owner.mode >> std::dec >> owner.uid >> owner.gid;
}

}  // namespace

std::string id_for(const std::string& name) {
  std::string id;
  for (const unsigned char c : name.substr(0, kMaxIdBytes))
    id += std::isalnum(c) || (!id.empty() && (c == '-' || c == '.')) ? static_cast<char>(c) : '_';
  if (id == name) return id;
  // No unchanged name contains '+'.
  id = id.substr(0, 48) + '+';
  for (const unsigned char byte : digest_of(name)) id += fmt::format("{:02x}", byte);
  return id;
}

std::int64_t lock_offset_for(const std::string& name) {
  const auto digest = digest_of(name);
  std::int64_t offset = 0;
  for (std::size_t i = 0; i < 7; ++i) offset = offset << 8 | digest[i];
  return offset;
}

std::string attribute_for(const VolumeRecord& record) {
  // The length is fixed, so that a pod cannot block expansion by using up the attribute space.
  return fmt::format("{:019} {}", record.capacity_bytes, text_of(record.parameters.ownership));
}

std::optional<VolumeRecord> parse_attribute(const std::string& text) {
  VolumeRecord record;
  std::istringstream fields(text);
  if (!(fields >> record.capacity_bytes >> record.parameters.ownership)) return std::nullopt;
  return record;
}

std::string volume_label_for(const NewVolume& volume) {
  return fmt::format("{}{} {} {}{}", kLabelPrefix, text_of(volume.parameters.ownership),
                     volume.parameters.inodes, static_cast<char>(volume.source.kind),
                     volume.source.id);
}

std::optional<VolumeRecord> parse_volume_label(const std::string& label) {
  if (!label.starts_with(kLabelPrefix)) return std::nullopt;
  VolumeRecord record;
  char kind = 0;
  std::istringstream fields(label.substr(kLabelPrefix.size()));
  if (!(fields >> record.parameters.ownership >> record.parameters.inodes >> kind))
    return std::nullopt;
  record.source.kind = static_cast<Source::Kind>(kind);
  std::getline(fields, record.source.id, '\0');
  return record;
}

std::string snapshot_label_for(const std::string& volume) {
  return std::string(kLabelPrefix) + volume;
}

std::optional<std::string> parse_snapshot_label(const std::string& label) {
  if (!label.starts_with(kLabelPrefix)) return std::nullopt;
  return label.substr(kLabelPrefix.size());
}

}  // namespace etcfs::csi
