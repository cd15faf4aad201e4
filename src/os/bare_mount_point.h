// BareMountPoint: the local directory at a mount point, whether or not a mount covers it.
// No method sends a request to such a mount, or triggers an automount there.
#pragma once

#include <string>

#include "os/detached_mount.h"

namespace etcfs::os {

class BareMountPoint {
 public:
  // `path` is absolute, and its last component is no symbolic link. Needs CAP_SYS_ADMIN.
  static Result<BareMountPoint> open(const std::string& path);

  Result<std::string> first_name() const;  // empty if the directory is empty
  // An immutable directory accepts a mount, but no new name, not even from root.
  Result<void> set_immutable(bool immutable) const;

 private:
  std::string path_;
  Fd directory_;
};

}  // namespace etcfs::os
