// What a mount knows of the processes that use it, so that a fence affects only those that rely on
// a lost lock or change (docs/architecture/rejoin.md).
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "fs/durability/losses.h"

namespace etcfs::fs {

struct ProcessId {
  std::int32_t pid = 0;
  Time started{};  // rounded down
  friend auto operator<=>(const ProcessId&, const ProcessId&) = default;
};

using ProcessRef = std::shared_ptr<const Process>;  // null: unidentified

inline constexpr std::int32_t kInvisibleSession = -1;  // all outside the daemon's pid namespace
inline constexpr std::int32_t kEverySession = -2;

struct Process {
  struct Member {
    ProcessId id;
    std::uint64_t cgroup = 0;
    bool may_be_orphan = false;  // the next member may have adopted it
    std::int32_t session = 0;
  };
  // The process itself, then its ancestors. Empty while it is unidentified.
  std::vector<Member> lineage;
  bool has_own_cgroup = false;  // neither that of the init process nor that of the daemon
  std::string command;
  // Known even if the process exits before its lookup. Null: it works for others.
  std::shared_ptr<const std::int32_t> session;
  ProcessRef relative;   // while it is unidentified: another process of the session, if any
  ProcessRef principal;  // see stand_in_for()
};

// An unidentified author that belongs to the service of the process.
ProcessRef stand_in_for(const ProcessRef& process);
inline const ProcessRef& on_behalf_of(const ProcessRef& process) {
  return process && process->principal ? process->principal : process;
}
inline bool has_service(const ProcessRef& process) {
  return process && on_behalf_of(process)->session;
}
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

class Dependents;

// The host's processes. fuse::ProcessTable and the simulator implement it.
class Processes {
 public:
  virtual ~Processes() = default;
  // Does not block: the lineage may be filled in later.
  virtual ProcessRef identify(std::int32_t thread) = 0;
  // Blocks until that has happened or failed, at most until `patience` after the lookup began.
  virtual void await(const ProcessRef& process, Nanos patience) = 0;
  // Blocks briefly if the thread is new and its lookup is worth the wait.
  virtual void await_newcomer(std::int32_t) {}
  virtual void forget_threads() {}                  // identify() looks each one up again
  virtual bool has_exited(ProcessId id) const = 0;  // does not block
  virtual std::vector<ProcessRef> all() = 0;        // empty if they cannot be read; blocks
  virtual Dependents& dependents() = 0;             // they outlive epochs
  // The authors of what an earlier serving process has left uncommitted are among these.
  virtual std::vector<ProcessRef> earlier_writers() const { return {}; }
  virtual void forget_earlier_writers() {}
  // Blocks. The session must be running, but may be paused.
  virtual DescriptorsByHandle descriptors(const std::map<Handle, Ino>& handles) = 0;

  static constexpr Nanos kRejoinPatience = std::chrono::seconds(3);
  static constexpr Nanos kRequestPatience = std::chrono::milliseconds(100);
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
