// Private to the advisory_*.cc.
#pragma once

#include "fs/advisory/advisory.h"

namespace etcfs::fs {

// The right to change a file's key, one at a time.
class Advisory::Turn {
 public:
  explicit Turn(File& file) : file_(file) { file_.changing.lock(); }
  ~Turn() { file_.changing.unlock(); }
  Turn(const Turn&) = delete;

 private:
  File& file_;
};

}  // namespace etcfs::fs
