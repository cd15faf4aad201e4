// Finds the snapshots that replication has made (meta/schema/replica.h).
#pragma once

#include "meta/schema/control.h"
#include "meta/schema/replication.h"
#include "volume/catalog.h"

namespace etcfs::volume {

// The name of each snapshot with a ReplicaMark begins with this.
inline constexpr std::string_view kReplicaPrefix = "replica";

// The attribute of a staging file that describes its stream. It begins with ReplicaMark::id.
inline constexpr const char* kCheckpointAttribute = "user.checkpoint";

using FoundSnapshot = std::optional<meta::SnapshotInfo>;

// The newest live snapshot of a link in a lineage. `at` is not 0. Blocks.
Result<FoundSnapshot> newest_of_link(const Catalog& catalog, VolumeId lineage, std::uint64_t link,
                                     Revision at);
// The snapshot that has the files of a copy. There is none before its first transfer ends, or if
// the volume is no copy. If `at` is 0, it reads the newest state. Blocks.
Result<FoundSnapshot> shown_snapshot(const Catalog& catalog, VolumeId id, const meta::Volume& copy,
                                     Revision at = {});

// The room in etcd that the promotion of all copies needs. Blocks.
Result<std::uint64_t> promotion_bytes(const Catalog& catalog);

// kInvalid if the volume is a copy that accepts no snapshot whose files have so many blocks.
Result<void> check_receive_limit(const meta::Volume& volume, std::uint64_t blocks);
// The next value of CopySettings::keep, for a copy with so many received snapshots. `asked` is the
// sender's --keep.
std::uint32_t sender_keep(const meta::CopySettings& copy, std::optional<std::uint32_t> asked,
                          std::size_t received);

}  // namespace etcfs::volume
