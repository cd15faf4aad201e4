// EntryLog: the latest changes of a large directory's entries. It travels with the directory lock
// from grant to grant, so that a node can update the entries that it had at its last turn without
// reading them from etcd (docs/architecture/family-locks.md). No member blocks.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "meta/schema/grant_note.h"

namespace etcfs::fs {

class EntryLog {
 public:
  // One state of the directory. Equal positions mean equal entries.
  struct Position {
    std::uint64_t chain = 0, turn = 0;
  };

  EntryLog() = default;
  explicit EntryLog(meta::EntryHistory history) : history_(std::move(history)) {}

  // Changes are recorded only while the log is part of a chain. A very long turn ends the chain.
  bool active() const { return history_.chain != 0; }
  void record(std::string_view name, bool existed, const std::optional<meta::Dirent>& entry);
  // Ends this node's turn, and starts a chain if there is none. The result has at least the last
  // `turns` turns, unless they are too large.
  const meta::EntryHistory& finish_turn(std::size_t turns);
  // Empty outside a chain, and after a change until finish_turn().
  std::optional<Position> position() const;
  const meta::EntryHistory& history() const { return history_; }

 private:
  struct Change {
    bool existed = false;  // at the start of the turn
    std::optional<meta::Dirent> entry;
  };

  meta::EntryHistory history_;
  std::map<std::string, Change> current_;
};

}  // namespace etcfs::fs
