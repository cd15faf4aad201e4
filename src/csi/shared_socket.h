// A Unix socket path that overlapping instances of the driver share. Each listens on a hidden name
// of its own and links that to the shared name, so a client always finds a listener. A lock on the
// directory orders these changes. kubelet ignores hidden names.
#pragma once

#include <string>

#include "csi/files.h"

namespace etcfs::csi {

class SharedSocket {
 public:
  // Creates the directory if necessary. Refuses a path that is something other than a socket.
  static Outcome<SharedSocket> open(const std::string& path);

  // The path to listen on. It is short, however long the directory's path is.
  std::string listen_path() const { return path_of(directory_) + '/' + own_name_; }
  // Takes the shared name from any other instance.
  Status claim() const;
  // Takes it back if a successor has ended.
  Status claim_if_abandoned() const;
  // Removes the shared name unless it belongs to another instance.
  Status release() const;

 private:
  SharedSocket(Fd directory, std::string name);
  Outcome<Fd> lock() const;
  bool is_mine() const;
  bool is_abandoned(const std::string& name) const;
  Status link_into_place() const;

  Fd directory_;
  std::string name_, own_name_;
};

}  // namespace etcfs::csi
