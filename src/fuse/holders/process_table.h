// ProcessTable identifies the processes that use this mount. A thread costs one lookup in the
// background, and its further requests only a search in a hash table.
#pragma once

#include <memory>
#include <set>
#include <unordered_map>

#include "fs/durability/processes.h"
#include "fuse/holders/descriptor_search.h"
#include "fuse/holders/lineage_reader.h"

namespace etcfs::fuse {

class ProcessTable final : public fs::Processes {
 public:
  ProcessTable(rt::Runtime& runtime, DescriptorSearch& search);

  fs::ProcessRef identify(std::int32_t thread) override;
  void await(const fs::ProcessRef& process, Nanos patience) override;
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
  };
  struct Lookups {  // shared with the jobs, which use only the reader outside the event loop
    LineageReader reader;
    std::map<const fs::Process*, Time> running;  // and since when
    rt::Condition ended;
  };

  fs::ProcessRef look_up(std::int32_t thread, Time now);

  DescriptorSearch& search_;
  const std::shared_ptr<Lookups> lookups_ = std::make_shared<Lookups>();
  ProcThreads workers_;
  std::unordered_map<std::int32_t, Thread> threads_;
  Time next_cleanup_{};
};

}  // namespace etcfs::fuse
