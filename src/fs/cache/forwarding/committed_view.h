// CommittedView: tells which parts of a served directory have no uncommitted change, so that a
// reply about them need not wait for the commit of the rest (docs/architecture/forwarding.md). No
// member blocks.
#pragma once

#include <array>
#include <functional>
#include <optional>
#include <string_view>
#include <utility>

#include "fs/cache/inode_state.h"
#include "fs/types.h"

namespace etcfs::fs {

class CommittedView {
 public:
  explicit CommittedView(const InodeState& dir) { entry_steps_.fill(dir.stored_by()); }

  // No later step has changed the entry. Only Transaction assigns it.
  StepNo& step_of(std::string_view name) {
    return entry_steps_[std::hash<std::string_view>{}(name) % entry_steps_.size()];
  }

  // Attributes that `step` has stored. No later step has changed the mode, the owner or the
  // extended attributes, but the times and the link count may be older.
  struct Permissions {
    Attr attributes;
    StepNo step;
  };
  // `changes` is AttributeBody::directory_changes().
  const Permissions& permissions(const InodeState& dir, const Attr& present, std::uint64_t changes,
                                 StepNo committed) {
    if (std::exchange(changes_, changes) != changes || dir.stored_by() <= committed)
      permissions_ = {present, dir.stored_by()};
    return permissions_;
  }

 private:
  std::array<StepNo, 1024> entry_steps_;
  Permissions permissions_;
  std::optional<std::uint64_t> changes_;
};

}  // namespace etcfs::fs
