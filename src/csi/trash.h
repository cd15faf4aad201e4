// Deleted volumes wait in a directory until a controller has removed their files.
#pragma once

#include <string>

#include "csi/files.h"

namespace etcfs::csi {

class Trash {
 public:
  explicit Trash(Fd directory) : directory_(std::move(directory)) {}

  // Moves a directory here atomically, as LABEL~RANDOM. Succeeds if it is already gone.
  Status take(const Fd& parent, const std::string& name, const std::string& label) const;
  // Removes all that can be removed, and reports one failure. Follows no symbolic link or mount.
  Status purge() const;

 private:
  Status remove_children(const Fd& directory, int depth, bool& postponed) const;
  Status remove_tree(const Fd& parent, const std::string& name, int depth, bool& postponed) const;

  Fd directory_;
};

}  // namespace etcfs::csi
