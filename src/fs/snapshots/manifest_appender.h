// Writes the blocks that a snapshot's snapmap/ keys own (docs/format/volumes.md).
#pragma once

#include "block/space.h"
#include "volume/catalog.h"

namespace etcfs::fs {

struct ManifestServices {
  const volume::Catalog& catalog;
  meta::CommitStream& stream;
  block::Space& space;
  block::GuardedDevice& device;
  block::Device& source;  // the same, for reading manifests
};

// Its functions block.
class ManifestAppender {
 public:
  // Runs after each write, and nothing blocks between it and the step that adds the keys. Its error
  // ends the work.
  using Confirm = std::function<Result<void>()>;
  struct Options {
    bool use_reserve = false;
    std::uint64_t first_part = 0;
    Confirm confirm;  // may be null
  };
  ManifestAppender(const ManifestServices& services, SnapshotId id, Options options)
      : s_(services), id_(id), options_(std::move(options)) {}

  Result<void> append(std::string_view bytes);
  Result<void> finish();  // fills the last block, and waits until the keys have committed

 private:
  Result<void> write(std::size_t bytes);
  Result<void> write_durably(std::span<const meta::DeviceRange> ranges,
                             std::span<const std::byte> bytes);

  const ManifestServices& s_;
  const SnapshotId id_;
  const Options options_;
  std::string pending_;
  std::uint64_t next_part_ = options_.first_part, next_block_ = 0;
};

// Appends a verified copy of the manifest, or completes one that was interrupted. Returns kNoSpace
// on a device that is almost full. The caller keeps the snapshot from being released. Blocks.
Result<void> add_manifest_copy(const ManifestServices& services, SnapshotId id,
                               const meta::Snapshot& snapshot, ManifestAppender::Confirm confirm);

}  // namespace etcfs::fs
