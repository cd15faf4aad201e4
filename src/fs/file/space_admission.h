// SpaceAdmission decides whether a write gets its blocks, waits for them, or fails with ENOSPC
// (docs/space.md).
#pragma once

#include <cstdint>
#include <functional>
#include <list>
#include <utility>

#include "base/result.h"
#include "block/space.h"
#include "fs/cache/inode_state.h"
#include "fs/file/file_host.h"
#include "rt/rt.h"

namespace etcfs::fs {

struct SpaceDemand {
  std::uint64_t blocks = 0;    // to reserve
  std::uint64_t growth = 0;    // how many of them fill holes; each of the others frees an old block
  bool frees_nothing = false;  // unless a snapshot keeps those
  // How long to wait for the arenas of a rebooted host. A forwarded write can return to its sender,
  // and a program's call can start again. The kernel writes a mapped page only once.
  enum class Patience { kNone, kUntilRelease, kUnlimited };
  Patience patience = Patience::kUntilRelease;
  std::uint64_t held = 0;  // further holes, whose blocks HoleReservations has
};

class SpaceAdmission {
 public:
  using Writers = std::list<InodeRef>;
  // Writes back and commits the node's dirty data. The argument lists the files, all pinned, whose
  // writers are waiting; the first is the caller's.
  using Flush = std::function<Result<void>(const Writers&)>;

  SpaceAdmission(block::Space& space, const FileHost& host, Flush flush)
      : space_(space), host_(host), flush_(std::move(flush)) {}

  // Reserves demand.blocks. The caller pins the file and holds no other reservation. May block.
  // Before it returns kNoSpace, it ends the creation of a snapshot if that could help.
  Result<void> reserve(const InodeRef& inode, SpaceDemand demand);

 private:
  Result<void> try_reserve(const InodeRef& inode, SpaceDemand demand);
  Result<void> fail_if_full(Ino file, std::uint64_t blocks, SpaceDemand::Patience patience);
  Result<void> reserve_in_turn(const InodeRef& inode, std::uint64_t blocks, bool flush_first,
                               SpaceDemand::Patience patience);
  void wait_for_handover();

  block::Space& space_;
  const FileHost& host_;
  Flush flush_;
  rt::Mutex turn_;   // first come, first served
  Writers waiting_;  // the holder of turn_, then its waiters
};

}  // namespace etcfs::fs
