// Inspects, creates and removes bind mounts. Nothing here sends a request to the mounted
// filesystem, so everything works while it hangs or is dead.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "csi/files.h"
#include "input/mounts.h"

namespace etcfs::csi {

// Changes to the flags ro, nosuid, nodev and noexec that a bind mount inherits from its source.
class MountFlags {
 public:
  static MountFlags of(const input::Mount& mount);
  // Applies an option of mount(8). False if a bind mount cannot have it.
  bool add(std::string_view option);
  // The MOUNT_ATTR_ bits of a bind mount of `source`.
  unsigned applied_to(const input::Mount& source) const;
  unsigned bits() const { return set_; }
  // As requested. Only the daemon's own option takes effect.
  std::optional<bool> relatime() const { return relatime_; }

 private:
  unsigned set_ = 0, cleared_ = 0;
  std::optional<bool> relatime_;
};

struct MountPoint {
  Fd directory;                       // O_PATH
  std::optional<input::Mount> mount;  // the topmost, if anything is mounted exactly here
};

// `path` is absolute and normal. kNotFound if it is missing, a symbolic link or not a directory.
Outcome<MountPoint> inspect_mount_point(const std::string& path);

Outcome<std::vector<input::Mount>> etcfs_mounts();

// Returns a private bind mount of `source` that has its final flags and is not attached yet. Flags
// set after attaching would not propagate to the host. `scratch` is any directory; it is unchanged.
Outcome<Fd> prepare_bind(const Fd& source, unsigned flags, const std::string& scratch);

// kNotFound if the kernel regards either directory as deleted.
Status attach_bind(const Fd& bind, const Fd& target);

// Detaches the topmost mount on `path`, which `point` describes.
Status detach_mount(const std::string& path, MountPoint point);

}  // namespace etcfs::csi
