// ProcessTable identifies the processes that use this mount. A thread costs one lookup in the
// background, and its further requests only a search in a hash table. Its session is known at
// once, because a short command can exit before the lookup.
#pragma once

#include <memory>
#include <set>
#include <unordered_map>

#include "fs/durability/dependents.h"
#include "fs/durability/processes.h"
#include "fuse/holders/descriptor_search.h"
#include "fuse/holders/lineage_reader.h"

namespace etcfs::fuse {

class ProcessTable final : public fs::Processes {
 public:
  ProcessTable(rt::Runtime& runtime, DescriptorSearch& search);
  ~ProcessTable() override { lookups_->open = false; }

  void open(MemoryFile* memory, const MemoryFile* previous);  // both may be null

  fs::ProcessRef identify(std::int32_t thread) override;
  void await(const fs::ProcessRef& process, Nanos patience) override;
  void await_newcomer(std::int32_t thread) override;
  void forget_threads() override { threads_.clear(); }
  bool has_exited(fs::ProcessId id) const override;
  std::vector<fs::ProcessRef> all() override;
  fs::Dependents& dependents() override { return dependents_; }
  std::vector<fs::ProcessRef> earlier_writers() const override { return earlier_writers_; }
  void forget_earlier_writers() override { earlier_writers_.clear(); }
  fs::DescriptorsByHandle descriptors(const std::map<fs::Handle, Ino>& handles) override {
    return descriptors_of({}, handles);
  }
  // The same for some processes only, unless `pids` is empty.
  fs::DescriptorsByHandle descriptors_of(std::set<int> pids,
                                         const std::map<fs::Handle, Ino>& handles);

 private:
  struct Thread {
    fs::ProcessRef process;
    Time used{};
    bool awaited = false;  // by its next request that can wait
  };
  // It is journaled while one of its processes is referred to, as by an uncommitted change.
  struct Session {
    bool is_used() const { return id.use_count() > (member ? 2 : 1) || member.use_count() > 1; }

    std::shared_ptr<const std::int32_t> id;
    fs::ProcessRef member;  // the last one that was identified
    Kept kept;
  };
  struct Lookups {  // shared with the jobs, which use only the reader outside the event loop
    LineageReader reader;
    std::map<const fs::Process*, Time> running;  // and since when
    rt::Condition ended;
    bool open = true;  // the table exists
  };

  void forget_unused(Time now);
  std::shared_ptr<fs::Process> member_of(std::int32_t session);
  fs::ProcessRef look_up(std::int32_t thread, Time now);
  void complete(const std::shared_ptr<fs::Process>& process, std::optional<fs::Process> found,
                Time asked);

  DescriptorSearch& search_;
  const std::shared_ptr<Lookups> lookups_ = std::make_shared<Lookups>();
  ProcThreads workers_;
  std::unordered_map<std::int32_t, Thread> threads_;
  std::map<std::int32_t, Session> sessions_;
  fs::ProcessRef invisible_;
  std::vector<fs::ProcessRef> earlier_writers_;
  fs::Dependents dependents_{*this};
  MemoryFile* memory_ = nullptr;
  unsigned waits_left_ = 0;  // until the next cleanup
  Time next_cleanup_{};
};

}  // namespace etcfs::fuse
