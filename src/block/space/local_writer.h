// LocalWriter is what space management knows about this node's buffered file data.
#pragma once

#include <cstdint>
#include <functional>
#include <utility>

#include "meta/schema/records.h"

namespace etcfs::block {

class LocalWriter {
 public:
  struct Hooks {  // see Space::set_writer()
    std::function<void()> hurry;
    std::function<bool(meta::DeviceRange)> overwriting;
    std::function<bool()> truncating;
  };

  void attach(Hooks hooks) { hooks_ = std::move(hooks); }
  bool attached() const { return hooks_.hurry != nullptr; }
  void request_writeback() const {
    if (hooks_.hurry) hooks_.hurry();
  }
  bool will_overwrite(meta::DeviceRange range) const {
    return hooks_.overwriting && hooks_.overwriting(range);
  }

  void begin_deletion() { ++deletions_; }
  void end_deletion() { --deletions_; }
  // A deletion or truncate has yet to append the step that frees its blocks.
  bool will_free() const { return deletions_ > 0 || (hooks_.truncating && hooks_.truncating()); }

 private:
  Hooks hooks_;
  std::uint64_t deletions_ = 0;
};

}  // namespace etcfs::block
