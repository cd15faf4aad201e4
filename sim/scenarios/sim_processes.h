// SimProcesses: the processes of a simulated host and their descriptors. It stands in for
// fuse::ProcessTable and fuse::LockHolders.
#pragma once

#include <map>
#include <set>

#include "fs/durability/dependents.h"
#include "fs/durability/processes.h"
#include "rt/rt.h"

namespace etcfs::sim {

class SimProcesses final : public fs::Processes {
 public:
  using Pid = std::int32_t;
  static constexpr std::uint64_t kRootCgroup = 1;
  static std::uint64_t ofd_owner(fs::Handle handle) { return ~handle; }

  Pid fork(Pid parent = 0) {  // the child inherits all descriptors
    Entry child = parent != 0 ? all_.at(parent) : Entry{};
    fs::Process process = child.process ? *child.process : fs::Process{};
    fs::Process::Member member = parent != 0 ? process.lineage.front() : fs::Process::Member{};
    member.id = {++last_, rt::now()};
    process.lineage.insert(process.lineage.begin(), member);
    child.process = std::make_shared<fs::Process>(std::move(process));
    all_[last_] = std::move(child);
    return last_;
  }
  // In a new session. Other processes have no service, like the threads of the kernel.
  Pid start_service(Pid parent = 0, std::uint64_t cgroup = kRootCgroup) {
    const Pid pid = fork(parent);
    fs::Process process = *all_.at(pid).process;
    process.lineage.front().session = pid;
    process.lineage.front().cgroup = cgroup;
    process.has_own_cgroup = cgroup != kRootCgroup;
    process.session = std::make_shared<Pid>(pid);
    all_.at(pid).process = std::make_shared<fs::Process>(std::move(process));
    return pid;
  }
  void exit(Pid pid) { all_.erase(pid); }  // sends no request
  void note_open(Pid pid, fs::Handle handle) {
    for (auto& [other, entry] : all_) entry.handles.erase(handle);  // a rejoin reuses closed ones
    pass_descriptor(pid, handle);
  }
  void pass_descriptor(Pid pid, fs::Handle handle) {
    if (all_.contains(pid)) all_.at(pid).handles.insert(handle);
  }
  bool is_stopped(Pid pid) const { return stopped_.contains(pid); }
  const std::set<Pid>& stopped() const { return stopped_; }
  void use_eio() { kills_ = false; }

  fs::StoppedHolders stop(const std::vector<fs::LockedHandle>& locks) {
    fs::StoppedHolders out;
    for (const fs::LockedHandle& lock : locks) {
      if (lock.spared) continue;
      const auto sharers = descriptors({{lock.handle, lock.ino}})[lock.handle];
      const auto holders = fs::holders_of(lock.owners, sharers);
      if (holders.size() < sharers.size()) out.spared.insert(lock.handle);
      for (const fs::ProcessDescriptor& holder : holders)
        if (stopped_.insert(holder.pid).second)
          (kills_ ? out.killed : out.barred).push_back(holder.pid);
    }
    return out;
  }

  fs::ProcessRef identify(Pid thread) override {
    return all_.contains(thread) ? all_.at(thread).process : nullptr;
  }
  void await(const fs::ProcessRef&, Nanos) override {}
  bool has_exited(fs::ProcessId id) const override { return !all_.contains(id.pid); }
  std::vector<fs::ProcessRef> all() override {
    std::vector<fs::ProcessRef> out{std::make_shared<fs::Process>(fs::Process{{{.id = {1}}}})};
    for (const auto& [pid, entry] : all_) out.push_back(entry.process);
    return out;
  }
  fs::Dependents& dependents() override { return dependents_; }
  fs::DescriptorsByHandle descriptors(const std::map<fs::Handle, Ino>& handles) override {
    fs::DescriptorsByHandle out;
    for (const auto& [pid, entry] : all_)
      for (const fs::Handle handle : entry.handles)
        if (handles.contains(handle))
          out[handle].push_back({pid, entry.process, 0, ofd_owner(handle)});
    return out;
  }

 private:
  struct Entry {
    fs::ProcessRef process;
    std::set<fs::Handle> handles;  // includes closed ones, for which nobody asks
  };

  std::map<Pid, Entry> all_;
  std::set<Pid> stopped_;
  fs::Dependents dependents_{*this};
  Pid last_ = 1;  // the init process
  bool kills_ = true;
};

}  // namespace etcfs::sim
