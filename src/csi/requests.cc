#include "csi/requests.h"

#include <charconv>

#include "base/text.h"
#include "input/values.h"
#include "meta/schema/overwrite.h"

namespace etcfs::csi {
namespace {

Failure invalid(std::string message) { return {Code::kInvalidArgument, std::move(message)}; }

bool parse_number(std::string_view text, int base, unsigned max, unsigned& number) {
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), number, base);
  return error == std::errc() && end == text.data() + text.size() && number <= max;
}

// Kubernetes adds keys with a domain prefix.
bool is_from_kubernetes(const std::string& key) { return key.find('/') != std::string::npos; }

}  // namespace

Status require(bool present, const char* field) {
  if (!present) return invalid(std::string(field) + " is required");
  return {};
}

Status check_complete(const v1::VolumeCapability& capability) {
  CSI_CHECK(require(capability.has_mount() || capability.has_block(),
                    "a volume capability with an access type"));
  return require(capability.access_mode().mode() != v1::VolumeCapability::UNKNOWN, "access_mode");
}

Outcome<MountFlags> parse_capability(const v1::VolumeCapability& capability) {
  CSI_CHECK(check_complete(capability));
  if (capability.has_block())
    return invalid("block volumes are not supported; use volumeMode Filesystem");
  const auto mode = capability.access_mode().mode();
  if (!v1::VolumeCapability::Mode_IsValid(mode))
    return invalid("unknown access mode " + std::to_string(mode));
  const std::string& type = capability.mount().fs_type();
  if (!type.empty() && type != "etcfs" && !input::Mount{.type = type}.is_etcfs())
    return invalid("the filesystem type must be 'etcfs' or empty, not " + in_quotes(type));
  MountFlags flags;
  for (const std::string& list : capability.mount().mount_flags()) {
    for (const std::string& option : input::split_list(list)) {
      if (flags.add(option)) continue;
      // The option's value might be a secret.
      return invalid("unsupported mount option " + in_quotes(option.substr(0, option.find('='))) +
                     "; a volume takes ro, nosuid, nodev, noexec and their opposites");
    }
  }
  if (mode == v1::VolumeCapability::SINGLE_NODE_READER_ONLY ||
      mode == v1::VolumeCapability::MULTI_NODE_READER_ONLY)
    flags.add("ro");
  return flags;
}

Outcome<Parameters> parse_parameters(const StringMap& parameters) {
  Parameters parsed;
  Ownership& ownership = parsed.ownership;
  for (const auto& [key, value] : parameters) {
    if (key == "mode") {
      if (!parse_number(value, 8, 07777, ownership.mode))
        return invalid("mode must be octal, such as 0770, not " + in_quotes(value));
    } else if (key == "uid" || key == "gid") {
      if (!parse_number(value, 10, UINT32_MAX - 1, key == "uid" ? ownership.uid : ownership.gid))
        return invalid(key + " must be a numeric id, not " + in_quotes(value));
    } else if (key == "inodes") {
      if (!parse_number(value, 10, UINT32_MAX, parsed.inodes) || parsed.inodes == 0)
        return invalid("inodes must be a number from 1 to 4294967295, not " + in_quotes(value));
    } else if (key == "overwrite") {
      parsed.overwrite = meta::parse_overwrite(value);
      if (!parsed.overwrite)
        return invalid("overwrite must be redirect or in-place, not " + in_quotes(value));
    } else if (!is_from_kubernetes(key)) {
      return invalid(
          "unknown parameter " + in_quotes(key) +
          "; known are mode, uid, gid, inodes, overwrite and, for a static volume, create");
    }
  }
  return parsed;
}

Status check_snapshot_parameters(const StringMap& parameters) {
  for (const auto& [key, value] : parameters)
    if (!is_from_kubernetes(key))
      return invalid("unknown parameter " + in_quotes(key) + "; snapshots have no parameters");
  return {};
}

Outcome<std::optional<Ownership>> parse_attributes(const StringMap& attributes) {
  StringMap rest = attributes;
  if (rest["csi.storage.k8s.io/ephemeral"] == "true")
    return invalid("inline volumes are not supported; use a claim");
  const std::string wanted = rest.contains("create") ? rest["create"] : "false";
  // The attributes of a PersistentVolume cannot be changed, and an empty value is true in them.
  const auto create = input::parse_switch(wanted.empty() ? "true" : wanted);
  if (!create) return invalid("create must be true or false, not " + in_quotes(wanted));
  rest.erase("create");
  CSI_TRY(const Parameters parameters, parse_parameters(rest));
  if (parameters.inodes != 0) return invalid("inodes is a parameter of a StorageClass only");
  if (parameters.overwrite) return invalid("overwrite is a parameter of a StorageClass only");
  return *create ? std::optional(parameters.ownership) : std::nullopt;
}

}  // namespace etcfs::csi
