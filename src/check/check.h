// The invariants of a filesystem image (design section 10), as pure functions. fsck, the scrubber,
// the simulator and the tests call these same functions.
//
// What they cannot see: bytes (nothing is checksummed), a lost entry together with its inode, two
// records whose values were exchanged consistently, numbers that were reserved but never used.
#pragma once

#include "check/finding.h"
#include "check/image.h"

namespace etcfs::block {
struct DeviceState;
}

namespace etcfs::check {

// All of the below, with the image's own findings first. Empty = clean.
Findings check_all(const Image& image);

void check_super(const Image& image, Findings& out);
// Entries, inodes, link counts, parents, reachability, cookies, birth.
void check_tree(const Image& image, Findings& out);
// The part of check_tree that needs only one inode: its fields against its type and number.
void check_inode_shape(const meta::Keys& keys, Ino ino, const meta::Inode& inode, Findings& out);
// Extents of each file against its size and against the form in which they are stored.
void check_files(const Image& image, Findings& out);
// Extents, freed keys and free maps against each other and the device.
void check_space(const Image& image, Findings& out);
// Locks, wants, holds, advisory locks, beats, arenas: epochs that exist, and I3.
void check_holders(const Image& image, Findings& out);
// The family ranges, roots, usage and jobs of volumes.
void check_volumes(const Image& image, Findings& out);
// The limits and usage of users and groups.
void check_owners(const Image& image, Findings& out);
// The names, jobs and pins of snapshots, and what clones borrow. It does not read manifests.
void check_snapshots(const Image& image, Findings& out);

// Whether the snapshot has the settle job that follows its release, and deletes its record.
bool is_released(const VolumeRecords& records, SnapshotId id);
// Reports that a volume's quota keys do not add up to what it holds.
Finding usage_finding(const meta::VolumeKeys& keys, VolumeId id, meta::Amount stored,
                      meta::Amount counted);

// Nullopt if the device matches etcd. No part of check_all().
std::optional<Finding> device_finding(const meta::Keys& keys, const block::DeviceState& state,
                                      std::string_view fsck_options);

// `blocks` is the sum over all x/ records of the inode with this key.
std::optional<Finding> check_block_count(const std::string& key, const meta::Inode& inode,
                                         std::uint64_t blocks);

}  // namespace etcfs::check
