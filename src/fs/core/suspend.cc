// Suspension (design section 9; I7). A node that cannot prove its life answers nothing past its
// deadline, and what the kernel would answer by itself is gone by then: attributes and names run
// out at the deadline, pages and listings are dropped here. That begins a quarter of the TTL
// earlier; from then on operations wait (Core::run), so that nothing new is cached. What a mapping
// has made dirty comes back as WRITEs while it is dropped: those are taken, also past the deadline,
// and kept in memory.
//
// When a beat is proven again all goes on. When the epoch is lost, whoever holds this Filesystem
// drops what is left (abandon()) before another one takes its place.
#include <algorithm>

#include "base/log.h"
#include "fs/impl.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kTaken = std::chrono::milliseconds(50);  // by then the kernel has taken an answer
}  // namespace

// This process was stopped between the look at the clock and the answer: the kernel counts from the
// answer, and would keep what it was told for as much too long, maybe past the deadline.
void Core::take_back(Time since, std::span<const Ino> inodes) {
  if (this->lifecycle.stopping()) return;
  const Nanos by = rt::now() - since;
  for (const auto& [f, fam] : this->cache.families()) {
    if (fam->names_given < since) continue;
    std::vector<std::string> names;
    for (auto& [name, entry] : fam->entries)
      if (entry.kernel_until > since) {
        entry.kernel_until += by;
        names.push_back(name);
      }
    for (auto& [name, until] : fam->negatives)
      if (until > since) {
        until += by;
        names.push_back(name);
      }
    fam->names_until += by;
    this->lifecycle.spawn(
        [this, directory = Ino(f, 0), names = std::move(names), until = fam->names_until] {
          d.kernel.expire_names(directory, names, until);
        });
  }
  this->lifecycle.spawn([this, attributes = std::vector(inodes.begin(), inodes.end())] {
    for (Ino ino : attributes) d.kernel.invalidate_attributes(ino);
    rt::sleep_for(kTaken);
    for (Ino ino : attributes) d.kernel.invalidate_attributes(ino);
  });
}

void Filesystem::abandon() {
  Impl& c = *impl_;
  c.copies.abandon();
  // The next epoch starts without locks, and inherits only handles.
  std::vector<Ino> files;
  for (const auto& [f, fam] : c.cache.families())
    for (const auto& [index, inode] : fam->files) files.push_back(inode->ino);
  c.retainer.protect_unlocked(std::move(files));
}

void Filesystem::keep_locked(const Parked& request) {
  Impl& c = *impl_;
  c.pending.add(
      request.write ? PendingIo::kWrite : PendingIo::kRead, request.ino,
      {.begin = request.offset, .end = request.offset + request.size, .direct = request.direct});
}

}  // namespace etcfs::fs
