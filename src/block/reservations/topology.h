// What sysfs says about the SCSI and NVMe disks under a block device.
#pragma once

#include <string>
#include <vector>

#include "base/units.h"
#include "block/reservations/commands.h"
#include "meta/schema/records.h"

namespace etcfs::block {

struct DiskPath {
  std::string name;       // "sda"
  std::string directory;  // in sysfs
  Protocol protocol = Protocol::kScsi;
  bool up = true;
};

struct Topology {
  std::vector<DiskPath> paths;
  std::vector<std::string> multipath_maps;  // device-mapper names
  // "a partition" or the like. Empty for a whole disk, also under a multipath map or LUKS.
  std::string part;
};

// The device's directory in sysfs. Empty if it is not a block device.
std::string sysfs_directory(const std::string& device);
Topology topology_of(const std::string& directory);

// One sentence for each setting that lets the kernel hold a request for longer than `limit`.
std::vector<std::string> io_timeout_warnings(const Topology& topology, Nanos limit,
                                             const std::string& sysfs = "/sys");

// How long a write of this host can take to reach the device with this directory in sysfs. Waits
// for multipathd, so it belongs on a worker thread. `root` contains proc and sys.
meta::WriteBound write_bound_of(const std::string& directory, const std::string& root = "/");

}  // namespace etcfs::block
