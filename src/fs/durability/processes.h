// What a mount knows of the processes that use it, so that a fence affects only those that rely on
// a lost lock (docs/architecture/rejoin.md).
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <vector>

#include "fs/durability/losses.h"

namespace etcfs::fs {

struct ProcessId {
  std::int32_t pid = 0;
  Time started{};  // rounded down
  friend auto operator<=>(const ProcessId&, const ProcessId&) = default;
};

struct Process {
  struct Member {
    ProcessId id;
    std::uint64_t cgroup = 0;
    bool may_be_orphan = false;  // the next member may have adopted it
  };
  // The process itself, then its ancestors. Empty while it is unidentified.
  std::vector<Member> lineage;
};
using ProcessRef = std::shared_ptr<const Process>;  // null: unidentified

inline bool is_identified(const ProcessRef& process) {
  return process && !process->lineage.empty();
}
inline ProcessId id_of(const ProcessRef& process) {
  return is_identified(process) ? process->lineage.front().id : ProcessId{};
}
// Whether `process` may be `ancestor` or descend from it, which is so if either is unidentified.
// The processes in `parents` have adopted nobody.
bool may_descend(const ProcessRef& process, const ProcessRef& ancestor,
                 const std::set<std::int32_t>& parents = {});

// A descriptor that a process has open.
struct ProcessDescriptor {
  std::int32_t pid = 0;
  ProcessRef process;
  int number = 0;
  std::optional<std::uint64_t> ofd_owner;  // of its OFD locks
};
using DescriptorsByHandle = std::map<Handle, std::vector<ProcessDescriptor>>;

// For both, `sharers` are the descriptors of the handle through which the locks were taken.
// The kernel sends OFD locks like POSIX locks, but only the latter belong to a process.
bool is_posix_owner(const LockedHandle::Owner& owner, std::span<const ProcessDescriptor> sharers);
// All sharers hold a flock or an OFD lock. Of a POSIX lock, only its owner and its descendants do.
std::vector<ProcessDescriptor> holders_of(std::span<const LockedHandle::Owner> owners,
                                          std::span<const ProcessDescriptor> sharers);

// The host's processes. fuse::ProcessTable and the simulator implement it.
class Processes {
 public:
  virtual ~Processes() = default;
  // Does not block: the lineage may be filled in later.
  virtual ProcessRef identify(std::int32_t thread) = 0;
  // Blocks until that has happened or failed, at most until `patience` after the lookup began.
  virtual void await(const ProcessRef& process, Nanos patience) = 0;
  // Blocks. The session must be running, but may be paused.
  virtual DescriptorsByHandle descriptors(const std::map<Handle, Ino>& handles) = 0;

  static constexpr Nanos kRejoinPatience = std::chrono::seconds(3);
};

// The processes whose changes one unit of uncommitted work contains.
class Authors {
 public:
  struct Author {
    ProcessRef process;
    Time first{}, last{};
  };

  void add(const ProcessRef& process, Time first, Time last);
  void add(const Authors& others);
  void clear() { all_.clear(); }
  std::span<const Author> all() const { return all_; }

 private:
  void merge(const ProcessRef& process, Time first, Time last);

  std::vector<Author> all_;
};

// Where an owner's advisory locks on one file come from.
struct LockOrigin {
  Handle handle = 0;
  ProcessRef taker;
  ProcessRef opener;  // of the handle: flock(1) locks for the shell that has opened the file
  Time since{};
  std::int32_t pid = 0;  // the kernel's number for the taker, which needs no lookup
};
using LockOrigins = std::map<std::pair<Ino, std::uint64_t>, LockOrigin>;  // by file and owner

}  // namespace etcfs::fs
