// Reads snapshots from etcd and the device, without the daemon. Its functions block.
#pragma once

#include <deque>
#include <memory>
#include <string>

#include "block/uring_device.h"
#include "ctl/dump/stream.h"
#include "ctl/verb.h"
#include "meta/schema/control.h"
#include "volume/catalog.h"
#include "volume/manifest.h"

namespace etcfs::ctl::dump {

struct OpenSnapshot {
  SnapshotId id;
  meta::Snapshot record;
  bool temporary = false;
  SnapshotName name;
  std::unique_ptr<volume::Manifest> manifest;
  Ino root;  // in the manifest
};

// It must outlive the manifests.
class SnapshotReader {
 public:
  explicit SnapshotReader(const Context& context) : context_(context) {}

  // An empty path means the mount's device.
  Result<void> open_device(std::string path);
  // A `volume_path` selects one volume of a backup, by its path below the backup's root. The
  // result then has that volume's root and limits, and a name of its own.
  Result<const OpenSnapshot*> open(const meta::SnapshotInfo& info,
                                   std::string_view volume_path = {});
  // Success means that everything read so far is valid.
  Result<void> check_not_removed();
  void close_all_but_last();
  // Prints the cause of an error and returns the exit status.
  int report(const Err& failure);

  block::Device& device() { return *device_; }
  volume::Catalog catalog() const;

 private:
  const Context& context_;
  std::unique_ptr<block::UringDevice> device_;
  std::string uuid_;
  std::deque<OpenSnapshot> snapshots_;
};

Option device_option(std::string& path);  // --device

}  // namespace etcfs::ctl::dump
