#include "fs/kernel/inode_retainer.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {
namespace {

// A reply to a lookup counts as use for this long, whatever else is known.
constexpr Nanos kLookupGrace = 2s;
constexpr Nanos kForgetLatency = 1ms;  // from the kernel's queue to on_forget()
constexpr Nanos kFirstCheck = 20ms, kMaxCheckInterval = 2s;
constexpr std::size_t kFilesPerCheck = 4096;
constexpr Nanos kShortRetention = 100ms, kLongRetention = 1s;
// Without eviction, any cached file may be in use, and each costs an etcd key. One lock release
// then retains so many, the most recently looked up first.
constexpr std::size_t kMaxPerReleaseWithoutEviction = 32;

}  // namespace

InodeRetainer::InodeRetainer(KernelCache& kernel, KernelReferences& references, Files files)
    : kernel_(kernel), references_(references), files_(std::move(files)) {}

bool InodeRetainer::in_use(Ino ino) {
  const KernelReferences::Reference* reference = references_.find(ino);
  if (reference && rt::now() < reference->last_lookup + kLookupGrace) return true;
  // Without eviction, a cached name that another node has removed would keep the file for ever.
  const bool names_are_current = reference && !reference->unlocked;
  // The lookups of an inherited file are unknown, and the previous process had reason to keep it.
  const auto retained = retained_.find(ino);
  const bool inherited = !reference && retained != retained_.end() && retained->second.inherited;
  return kernel_.has_inode(ino) && (names_are_current || inherited || kernel_.can_evict());
}

bool InodeRetainer::protect(Ino ino) {
  if (const auto it = retained_.find(ino); it != retained_.end()) {
    // At the last close, the file's space is about to be free however long it has been retained.
    if (files_.open_by_user(ino)) retain(ino, it->second.handle, it->second.inherited);
    return true;
  }
  if (stopped_ || !files_.at_risk(ino) || !in_use(ino)) return false;
  retain(ino, files_.open(ino), /*inherited=*/false);
  return true;
}

void InodeRetainer::retain(Ino ino, Handle handle, bool inherited) {
  const Time now = rt::now();
  retained_[newest_ = ino] = {handle, now, now + kFirstCheck, files_.expect_free(), inherited};
  if (idle_) work_.notify_all();
}

void InodeRetainer::release(Ino ino) {
  if (auto node = retained_.extract(ino)) files_.close(node.mapped().handle);
}

bool InodeRetainer::is_idle(Ino ino) {
  if (kernel_.can_evict()) return !may_use(ino);
  const KernelReferences::Reference* reference = references_.find(ino);
  return !reference || rt::now() >= reference->last_lookup + kLookupGrace;
}

std::vector<Ino> InodeRetainer::evict_idle(std::vector<Ino> files) {
  const auto forgotten = [this](Ino ino) { return !references_.find(ino); };
  std::vector<Ino> busy;
  if (kernel_.can_evict()) {
    busy = kernel_.evict(files);
    std::erase_if(files, [&](Ino ino) {
      return forgotten(ino) || std::binary_search(busy.begin(), busy.end(), ino);
    });
    // For the rest, either a FORGET is queued or the kernel has yet to process a lookup reply.
    while (!files.empty()) {
      forgotten_.wait_until(rt::now() + kForgetLatency, [&] { return forgotten(files.back()); });
      if (std::erase_if(files, forgotten) == 0) break;
    }
  }
  std::erase_if(files, forgotten);
  files.insert(files.end(), busy.begin(), busy.end());
  return files;
}

void InodeRetainer::protect_unlocked(std::vector<Ino> files) {
  for (const Ino ino : files) references_.note_unlocked(ino);
  std::erase_if(files, files_.open_by_user);  // their last close calls protect()
  if (stopped_ || files.empty()) return;
  std::sort(files.begin(), files.end());
  std::vector<std::pair<Time, Ino>> used;
  for (const Ino ino : evict_idle(std::move(files))) {
    const KernelReferences::Reference* reference = references_.find(ino);
    used.emplace_back(reference ? reference->last_lookup : Time{}, ino);
  }
  std::sort(used.rbegin(), used.rend());
  if (!kernel_.can_evict()) used.resize(std::min(used.size(), kMaxPerReleaseWithoutEviction));
  for (const auto& [last_lookup, ino] : used) protect(ino);
}

void InodeRetainer::on_forget(Ino ino) {
  if (retained_.contains(ino) && !in_use(ino)) release(ino);
  forgotten_.notify_all();
}

void InodeRetainer::await_forget() {
  const Ino ino = newest_;
  if (!retained_.contains(ino) || files_.open_by_user(ino) || kernel_.has_inode(ino)) return;
  forgotten_.wait_until(rt::now() + kFirstCheck, [&] { return !retained_.contains(ino); });
}

// Age alone does not end the expectation of a file's space, because a check can come late.
void InodeRetainer::note_still_used(Ino ino, Time at) {
  const auto it = retained_.find(ino);
  if (it != retained_.end() && at > it->second.since + kShortRetention)
    it->second.expected_free.reset();
}

// The kernel sends no FORGET when its last user leaves a name in the cache, so it must be asked.
void InodeRetainer::check_due() {
  const Time now = rt::now();
  std::vector<Ino> unneeded;
  std::vector<Ino> to_evict;
  for (auto& [ino, retained] : retained_) {
    if (now < retained.next_check) continue;
    retained.next_check = now + std::min<Nanos>(now - retained.since, kMaxCheckInterval);
    if (!kernel_.can_evict()) note_still_used(ino, now);
    const bool needed = files_.at_risk(ino) && !files_.open_by_user(ino) && in_use(ino);
    (needed ? to_evict : unneeded).push_back(ino);
  }
  for (const Ino ino : unneeded) release(ino);
  if (to_evict.empty() || !kernel_.can_evict()) return;
  std::vector<Ino> pinned = kernel_.evict(std::move(to_evict));
  for (const Ino ino : pinned) note_still_used(ino, now);
  std::erase_if(pinned, [&](Ino ino) {
    const auto it = retained_.find(ino);
    return it == retained_.end() || now < it->second.since + kLongRetention;
  });
  if (!pinned.empty()) files_.announce_orphans(pinned);
}

void InodeRetainer::run() {
  while (!stopped_) {
    idle_ = true;
    work_.wait([this] { return stopped_ || !retained_.empty(); });
    idle_ = false;
    // A pass visits every retained file, so it runs less often if there are many.
    const auto rounds = static_cast<int>(1 + retained_.size() / kFilesPerCheck);
    work_.wait_until(rt::now() + std::min(kFirstCheck * rounds, kMaxCheckInterval),
                     [this] { return stopped_; });
    check_due();
  }
}

void InodeRetainer::stop() {
  stopped_ = true;
  while (!retained_.empty()) release(retained_.begin()->first);
  work_.notify_all();
}

}  // namespace etcfs::fs
