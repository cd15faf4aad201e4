// The directory of a mount in which transfers keep their streams. Each error has a message.
#pragma once

#include "replica/mount.h"

namespace etcfs::ctl::replication {

// In the root of the filesystem. It exists only while it has a file.
inline constexpr std::string_view kStagingDirectory = ".etcfs-replication";

// See replica::Mount.
Result<std::unique_ptr<replica::LockedFile>> lock_staged(const std::string& mountpoint,
                                                         VolumeId lineage);
void discard_staged(const std::string& mountpoint, const std::function<bool(VolumeId)>& unwanted);
void discard_staged(const std::string& mountpoint, VolumeId lineage);

// Whether a transfer to this volume is running, or has left a part of its stream.
bool has_staged(const std::string& mountpoint, VolumeId lineage);

}  // namespace etcfs::ctl::replication
