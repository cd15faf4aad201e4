// MountWatch: where the mount is, and whether it is read-only.
//
// FUSE tells a daemon of no remount, move or bind. Reading the mount table waits for any mount(2)
// of the host, so a thread reads it. It does so after each change, and once a second for a remount
// in another namespace.
#pragma once

#include <memory>
#include <string>

#include "base/units.h"

namespace etcfs::daemon {

class MountWatch {
 public:
  struct Status {
    std::string mountpoint;  // follows `mount --move`
    bool read_only = false;
    bool reachable = true;  // some path of this process leads into the filesystem
  };

  explicit MountWatch(Status configured);
  ~MountWatch();
  MountWatch(const MountWatch&) = delete;
  MountWatch& operator=(const MountWatch&) = delete;

  void follow(const std::string& device);  // MAJOR:MINOR of the mount; call it once
  void refresh(Nanos timeout) const;       // blocks until the table has been read again
  Status status() const;

  // The shared device was opened read-only, which no remount changes.
  void set_device_read_only(bool read_only) { device_read_only_ = read_only; }
  bool device_is_read_only() const { return device_read_only_; }
  bool read_only() const { return device_read_only_ || status().read_only; }

 private:
  struct Reader;
  const std::shared_ptr<Reader> reader_;
  int wakeup_ = -1;  // once the thread runs
  bool device_read_only_ = false;
};

}  // namespace etcfs::daemon
