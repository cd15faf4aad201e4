// Dependents: the processes that may rely on a discarded change (docs/architecture/rejoin.md).
//
// The writer has often exited, and another process of its script goes on. The unit is therefore
// the *service*: the processes that share a session and a cgroup. No member blocks.
#pragma once

#include <map>
#include <span>
#include <string>
#include <vector>

#include "base/memory_file.h"
#include "fs/durability/processes.h"

namespace etcfs::fs {

class Dependents {
 public:
  explicit Dependents(const Processes& processes) : processes_(processes) {}

  // Journals in `memory`, and takes over from `previous`. Both may be null.
  void open(MemoryFile* memory, const MemoryFile* previous);

  // What `author` has changed from `since` on is discarded by the rejoin at `rejoined`. False if
  // that adds nothing.
  bool add(const ProcessRef& author, Time since, Time rejoined);
  void remove(Time rejoined);
  void clear() { bars_.clear(); }
  // Forgets the bars that concern none of these, twice in a row: a search of all processes can
  // miss one that forks and exits.
  void sweep(std::span<const ProcessRef> all);

  bool empty() const { return bars_.empty(); }
  // False if the process is no dependent, whatever its lookup finds.
  bool needs_lineage(const ProcessRef& process) const;
  // The time of the first discarded change that the process may rely on, or Time::max().
  Time since(const ProcessRef& process) const;
  // Whether a change by the process must fail. The caller then reports an error.
  bool refuses(const ProcessRef& process);

  // The same table of the journal has the sessions that may have uncommitted changes.
  static MemoryFile::Record writer_record(std::int32_t session);
  static std::vector<std::int32_t> writers_of(const MemoryFile& file);

 private:
  enum class Kind : std::uint8_t {
    kWriter,   // only in the journal
    kService,  // of the author, and what it starts in its cgroup
    kCgroup,   // the same, and the rest of the cgroup
    kCaller,   // the service that has started `head`, once that has exited
  };
  struct Bar {
    Time rejoined{};
    Kind kind = Kind::kService;
    std::int32_t session = 0;
    std::uint64_t cgroup = 0;  // 0: any
    ProcessId head;            // the first process of the service that has lost the change
    friend auto operator<=>(const Bar&, const Bar&) = default;
  };
  struct State {
    Time since = Time::max();
    bool logged = false, unused = false;
    Kept kept;
  };

  bool add(const Bar& bar, Time since);
  static bool is_in_service(const Bar& bar, const Process& process);
  static bool was_started_by(const Bar& bar, Time since, const Process& process);
  bool concerns(const Bar& bar, Time since, const Process& process) const;
  bool applies(const Bar& bar, Time since, const Process& process) const;

  const Processes& processes_;
  MemoryFile* memory_ = nullptr;
  std::map<Bar, State> bars_;
};

}  // namespace etcfs::fs
