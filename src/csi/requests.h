// Validation of the fields that several requests share.
#pragma once

#include <string>

#include "csi.pb.h"
#include "csi/volume_store.h"

namespace etcfs::csi {

namespace v1 = ::csi::v1;
using StringMap = google::protobuf::Map<std::string, std::string>;

Status require(bool present, const char* field);

// Whether the capability has its mandatory fields.
Status check_complete(const v1::VolumeCapability& capability);
// The mount flags that a capability asks for; kInvalidArgument if no volume can have it.
Outcome<MountFlags> parse_capability(const v1::VolumeCapability& capability);

// The parameters of a StorageClass.
Outcome<Parameters> parse_parameters(const StringMap& parameters);
// The parameters of a VolumeSnapshotClass.
Status check_snapshot_parameters(const StringMap& parameters);
// The attributes of a PersistentVolume. Has a value if they ask to create a missing directory.
Outcome<std::optional<Ownership>> parse_attributes(const StringMap& attributes);

}  // namespace etcfs::csi
