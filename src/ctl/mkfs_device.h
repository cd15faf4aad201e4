// The device as mkfs sees it before it belongs to anybody: size, who uses it, what is on it.
// Every failure has a message.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "base/result.h"

namespace etcfs::ctl {

// Size of a block device or regular file.
Result<std::uint64_t> device_bytes(const std::string& path);

// Where the device, or one of its partitions or what is stacked on it, is mounted; or swap.
// Empty: nowhere. An error when it cannot be told.
Result<std::string> find_mount(const std::string& path);

// What libblkid finds on the device ("ext4 filesystem", "gpt partition table"), or an EtcFS
// identity; empty: nothing. An error when the device cannot be read. `over_etcfs` also looks for a
// partition table or RAID superblock beside an EtcFS identity, which those leave in place.
struct Signature {
  std::string what;
  bool etcfs = false;
  std::string block0;  // the first 4096 bytes
};
Result<Signature> find_signature(const std::string& path, bool over_etcfs = false);

// Removes every signature that libblkid finds.
Result<void> wipe_signatures(const std::string& path);

}  // namespace etcfs::ctl
