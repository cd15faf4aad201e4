// CloneOrigin: the snapshot from which `volume clone` makes its volume. For a live volume that is a
// temporary one, which the daemon removes if this process dies.
#pragma once

#include "ctl/volumes/common.h"

namespace etcfs::ctl {

class CloneOrigin {
 public:
  explicit CloneOrigin(std::ostream& err) : err_(err) {}

  // Completes the request, whose name is set. An empty `directory` means beside the origin's
  // volume. Prints the error.
  bool open(const std::string& path, const std::string& directory, bool keep_settings,
            meta::ControlRequest& request);
  const std::string& mountpoint() const { return client_->mountpoint(); }
  void close();

 private:
  bool place_clone(const std::string& directory, meta::ControlRequest& request) const;
  bool take_snapshot(meta::ControlRequest& request);

  std::ostream& err_;
  std::optional<volume::Client> client_;
  std::optional<meta::VolumeInfo> volume_;  // unless it has been removed
  SnapshotId temporary_;
};

}  // namespace etcfs::ctl
