// DirectoryLockers: finds out, before a process opens or changes something, whether it has locked a
// directory (docs/architecture/advisory-locks.md#finding-the-holders).
//
// A search of its descriptors costs as much as several requests. It always runs where another node
// has the lock. Otherwise each process has an allowance, and then shares a small part of the node's
// time, so that programs which only walk or sync directories keep their speed.
#pragma once

#include <map>
#include <set>
#include <unordered_map>

#include "fs/advisory/host/directory_locks.h"

namespace etcfs::fs {

class DirectoryLockers {
 public:
  struct Deps {
    HostLocks* host;  // may be null
    DirectoryLocks& locks;
  };
  explicit DirectoryLockers(const Deps& deps) : d_(deps) {}

  // Both block. admit() has the errors of DirectoryLocks::claim().
  Result<OpenReply> open(std::int32_t thread, Ino ino, int open_flags,
                         const std::function<Result<OpenReply>()>& open);
  Result<void> admit(const ProgramAccess& access);

 private:
  // Costs are counted in descriptors, each of which takes about 3 µs.
  struct Program {
    std::set<Ino> directories;  // a superset of those that it has open
    bool searched = false;      // until then, it may have inherited others
    bool only_lists = true;     // it has opened them as opendir(3) does
    unsigned opens = 0;         // of directories, since a lock was last found
    std::int64_t spent = 0, last_cost = 0;
    Time last_used{};
  };

  Program& program_of(std::int32_t process);
  bool must_search(Program& program);
  bool pay_for_search(Program& program);

  const Deps d_;
  std::unordered_map<std::int32_t, Program> programs_;
  Time next_cleanup_{};
  Time paid_until_{};  // the node's share is used up to this time
};

}  // namespace etcfs::fs
