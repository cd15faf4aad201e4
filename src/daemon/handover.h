// Handover: the memory files as the serving process sees them. There are two: it reads what the
// last process has left in one, and writes its own into the other. When all of it has been taken
// over, one word in the new file says so (seal), and the old one is emptied; until then a further
// process begins again from the old one.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "daemon/node.h"
#include "daemon/supervisor.h"
#include "fs/durability/loss_ledger.h"

namespace etcfs::daemon {

// What the file says; its bytes are still in it. Whoever asks counts as one that has gone on after
// it, also if it ends before it can seal: what it has sent under its own numbers may still arrive.
Predecessor predecessor_of(MemoryFile& file);
// `node` has taken over what there was; it writes to `file`. While its kernel still has pages of an
// epoch that is over (`stale`), whoever comes next must give this one up, too, and drop them.
void seal(MemoryFile& file, const Node& node, std::uint64_t number, bool stale = false);

// Lowers `dirty_bytes` if the limit on the address space has no room for its memory files. Fails
// if a node cannot run within that limit at all.
Result<void> fit_to_address_space(std::uint64_t& dirty_bytes);

// The room for buffers that a memory file needs.
std::size_t buffer_bytes_for(std::uint64_t dirty_bytes);

class Handover {
 public:
  explicit Handover(std::size_t buffer_bytes) : buffer_bytes_(buffer_bytes) {}
  // Before any block::Buffer is allocated.
  Result<void> open(const Supervised& supervised);
  MemoryFile* memory() const { return memory_.get(); }
  const std::shared_ptr<const Predecessor>& predecessor() const { return predecessor_; }
  const MemoryFile* previous() const { return old_.get(); }  // until seal(); may be null
  fs::LossLedger* losses() const { return losses_.get(); }
  std::vector<std::byte> init_request() const { return init_; }  // the kernel's, of the mount
  // From here on another process can go on after this one.
  void seal(const Node& node, bool stale = false);
  // What a successor learns of the mount, and of the time until which this node's life is proven.
  // It may be told less than is true.
  void note_mount(const std::string& device);
  void note_proof(Time until);
  void note_failed();
  bool inherits_failure() const { return old_ && old_->get(MemoryFile::kFailed) != 0; }
  void note_summary(const fs::MountSummary& summary);
  std::optional<fs::MountSummary> previous_summary() const;  // before seal()
  // The format features that this mount supports. The kernel learns of ACL support once, at mount,
  // so a live upgrade adds none.
  std::uint64_t mount_features() const { return mount_features_; }
  // Before seal(). Returns whether the kernel keeps this mount's advisory locks. Only the process
  // that mounts can choose that.
  bool choose_local_locks(bool wanted);
  // The etcd cluster of this mount; 0 until a serving process has reached etcd.
  std::uint64_t cluster_id() const { return cluster_id_; }
  void note_cluster_id(std::uint64_t id);

 private:
  const std::size_t buffer_bytes_;
  std::uint64_t mount_features_ = 0, cluster_id_ = 0;
  std::unique_ptr<MemoryFile> old_, memory_;
  std::unique_ptr<fs::LossLedger> losses_;
  int old_fd_ = -1;
  std::uint64_t number_ = 1;  // of this process on the mount
  std::shared_ptr<const Predecessor> predecessor_;
  std::vector<std::byte> init_;
};

}  // namespace etcfs::daemon
