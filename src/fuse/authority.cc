#include "fuse/authority.h"

#include <fmt/format.h>
#include <sys/random.h>

#include <array>

#include "base/assert.h"
#include "fs/durability/sync_request.h"
#include "fuse/caller_info.h"
#include "volume/control_ioctl.h"

namespace etcfs::fuse {
namespace {

constexpr std::string_view kControlPrefix = "system.etcfs.";

std::string random_proof() {
  std::array<std::uint64_t, 2> words{};
  const ssize_t size = ::getrandom(&words, sizeof words, 0);  // layout: it must be unpredictable
  ETCFS_ASSERT(size == sizeof words);
  return fmt::format("{:016x}{:016x}", words[0], words[1]);
}

// Takes the same time wherever the first difference is.
bool is_proof(std::string_view text) {
  const std::string& proof = authority_proof();
  if (text.size() != proof.size()) return false;
  int difference = 0;
  for (std::size_t i = 0; i < proof.size(); ++i) difference |= text[i] ^ proof[i];
  return difference == 0;
}

}  // namespace

const std::string& authority_proof() {
  static const std::string kProof = random_proof();
  return kProof;
}

bool may_control(const fs::Caller& caller, std::string_view proof) {
  return is_proof(proof) || has_sys_admin(caller.pid, caller.uid);
}

bool is_control_attribute(std::string_view name) {
  return name.starts_with(kControlPrefix) && name != fs::kSyncRequest;
}

std::optional<std::string_view> admit_attribute(const fs::Caller& caller, std::string_view name) {
  if (!is_control_attribute(name)) return name;
  const std::size_t separator = name.find(volume::kProofSeparator);
  if (!may_control(caller, separator == name.npos ? "" : name.substr(separator + 1)))
    return std::nullopt;
  return name.substr(0, separator);
}

}  // namespace etcfs::fuse
