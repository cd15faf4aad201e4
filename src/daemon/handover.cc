#include "daemon/handover.h"

#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <cstring>

#include "base/log.h"
#include "base/metrics.h"
#include "base/resources.h"
#include "fuse/recovery/request_journal.h"
#include "fuse/standby/probes.h"
#include "meta/schema/features.h"

namespace etcfs::daemon {
namespace {
using Word = MemoryFile::Word;
// Buffers of reads and of what is being written stand there, too. Only what is used takes memory.
constexpr std::size_t kLeastBufferBytes = 8 * kGiB;
constexpr std::uint64_t kBufferBytesPerDirtyByte = 8;
constexpr std::uint64_t kLeastAddressSpace = 2 * kGiB;

// A restarted process maps two memory files, which may take half of the address space. The tables
// of each take about 256 MiB.
std::uint64_t most_buffer_bytes() { return address_space_limit() / 4 - 256 * kMiB; }

std::uint64_t ticks(Time t) {
  return static_cast<std::uint64_t>(std::max<Nanos>(t.time_since_epoch(), Nanos::zero()).count());
}
}  // namespace

Predecessor predecessor_of(MemoryFile& file) {
  Predecessor before;
  before.epoch = Epoch{file.get(Word::kEpoch)};
  before.generation = file.get(Word::kGeneration);
  file.set(Word::kGeneration, before.generation + 1);
  file.commit();
  before.txn_ops = file.get(Word::kTxnOps);
  const std::uint64_t uuid[] = {file.get(Word::kFilesystem), file.get(Word::kFilesystem + 1)};
  before.uuid.assign(reinterpret_cast<const char*>(uuid), sizeof uuid);
  before.give_up = before.incomplete = file.incomplete();
  before.proven_until = Time(Nanos(file.get(Word::kProvenUntil)));
  if (const std::uint64_t mount = file.get(Word::kMount))
    before.mount = fmt::format("{}:{}", mount >> 32, mount & UINT32_MAX);
  if (auto steps = meta::kept_steps(file)) {
    before.steps = std::move(*steps);
  } else {
    before.give_up = true;
    ETCFS_LOG_ERROR("the shared-memory journal is damaged: uncommitted metadata changes are lost");
  }
  before.fs = fs::legacy_of(file);
  return before;
}

void seal(MemoryFile& file, const Node& node, std::uint64_t number, bool stale) {
  file.set(Word::kEpoch, stale || node.fenced() ? Epoch{}.v : node.epoch().v);
  file.set(Word::kGeneration, node.generation());
  file.set(Word::kTxnOps, node.txn_ops());
  file.set(Word::kProvenUntil, ticks(node.proven_until()));
  std::uint64_t uuid[2] = {};
  std::memcpy(uuid, node.super().uuid.data(), std::min(sizeof uuid, node.super().uuid.size()));
  file.set(Word::kFilesystem, uuid[0]);
  file.set(Word::kFilesystem + 1, uuid[1]);
  file.set(Word::kSealed, number);
  file.commit();
}

Result<void> fit_to_address_space(std::uint64_t& dirty_bytes) {
  if (address_space_limit() < kLeastAddressSpace)
    return invalid(
        fmt::format("the address space is limited to {} MiB (ulimit -v, LimitAS=), but a node "
                    "needs at least {} MiB",
                    address_space_limit() / kMiB, kLeastAddressSpace / kMiB));
  if (const std::uint64_t most = most_buffer_bytes() / kBufferBytesPerDirtyByte;
      dirty_bytes > most) {
    dirty_bytes = most;
    ETCFS_LOG_WARN("dirty-bytes is lowered to fit the limit on the address space",
                   log::field("dirty_bytes", most));
  }
  return {};
}

std::size_t buffer_bytes_for(std::uint64_t dirty_bytes) {
  const std::uint64_t wanted = std::max(kLeastBufferBytes, kBufferBytesPerDirtyByte * dirty_bytes);
  return std::min(wanted, most_buffer_bytes());
}

Result<void> Handover::open(const Supervised& supervised) {
  int fd = supervised.memory[0];
  for (int i : {0, 1}) {
    auto file = MemoryFile::open(supervised.memory[i]);
    if (!file || (old_ && old_->get(Word::kSealed) > file->get(Word::kSealed))) continue;
    old_ = std::move(file);
    old_fd_ = supervised.memory[i];
    fd = supervised.memory[1 - i];
  }
  memory_ = MemoryFile::create(fd, buffer_bytes_);
  if (!memory_ && errno == EFBIG)
    return invalid(
        "the shared-memory journal exceeds the limit on the size of files (ulimit -f, "
        "LimitFSIZE=)");
  if (!memory_) return system_failure("cannot create the shared-memory journal");
  mount_features_ = meta::kKnownFeatures;
  // The features after release 0.2 need nothing from the kernel, so a reload is enough for them.
  constexpr std::uint64_t kByReload = ~(meta::kFeatureMetadataQuota - 1);
  if (old_) mount_features_ &= old_->get(Word::kMountFeatures) | kByReload;
  memory_->set(Word::kMountFeatures, mount_features_);
  if (memory_->buffers().data()) block::Buffer::use_region(memory_->buffers());  // not if simulated
  losses_ = std::make_unique<fs::LossLedger>(*memory_, old_.get());
  if (!old_) return {};

  fuse::RequestJournal(supervised.request_journal, supervised.fuse_fd)
      .recover_payloads(old_->buffers());
  const std::uint64_t restarts = old_->get(Word::kRestarts) + supervised.crashes;
  memory_->set(Word::kRestarts, restarts);
  metrics::set(metrics::Counter::kRestarts, restarts);
  memory_->set(Word::kFailed, old_->get(Word::kFailed));
  note_cluster_id(old_->get(Word::kEtcdClusterId));
  number_ = old_->get(Word::kSealed) + 1;
  Predecessor before = predecessor_of(*old_);
  before.give_up = before.give_up || supervised.give_up;
  ETCFS_LOG_INFO(
      "recovering the state of the previous serving process", log::field("epoch", before.epoch.v),
      log::field("steps", before.steps.size()), log::field("files", before.fs.files.size()),
      log::field("open", before.fs.open.size()), log::field("requests", before.fs.effects.size()),
      log::field("gives_up_epoch", before.give_up));
  init_.resize(std::min<std::size_t>(old_->get(Word::kInitBytes),
                                     (Word::kInitEnd - Word::kInit) * sizeof(std::uint64_t)));
  for (std::size_t at = 0; at < init_.size(); at += 8) {
    const std::uint64_t word = old_->get(Word::kInit + at / 8);
    std::memcpy(init_.data() + at, &word, std::min<std::size_t>(8, init_.size() - at));
    memory_->set(Word::kInit + at / 8, word);
  }
  memory_->set(Word::kInitBytes, init_.size());
  predecessor_ = std::make_shared<const Predecessor>(std::move(before));
  return {};
}

void Handover::seal(const Node& node, bool stale) {
  daemon::seal(*memory_, node, number_, stale);
  predecessor_.reset();
  old_.reset();
  if (old_fd_ >= 0) (void)!::ftruncate(old_fd_, 0);
}

bool Handover::choose_local_locks(bool wanted) {
  const bool local = old_ ? old_->get(Word::kLocalLocks) != 0 : wanted;
  if (local != wanted)
    ETCFS_LOG_WARN("a change of localflocks takes effect at the next mount",
                   log::field("in_effect", local));
  memory_->set(Word::kLocalLocks, local ? 1 : 0);
  return local;
}

void Handover::note_failed() {
  memory_->set(Word::kFailed, 1);
  memory_->commit();
}

void Handover::note_mount(const std::string& device) {
  std::uint64_t major = 0, minor = 0;
  if (std::sscanf(device.c_str(), "%lu:%lu", &major, &minor) != 2) return;
  memory_->set(Word::kMount, major << 32 | minor);
}

void Handover::note_cluster_id(std::uint64_t id) {
  cluster_id_ = id;
  if (memory_) memory_->set(Word::kEtcdClusterId, id);
}

void Handover::note_summary(const fs::MountSummary& summary) {
  fuse::store_summary(*memory_, summary);
  memory_->commit();
}

std::optional<fs::MountSummary> Handover::previous_summary() const {
  return old_ ? fuse::load_summary(*old_) : std::nullopt;
}

void Handover::note_proof(Time until) {
  memory_->set(Word::kProvenUntil, ticks(until));
  memory_->commit();
}

}  // namespace etcfs::daemon
