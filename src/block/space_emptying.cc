// Emptying arenas: which ones hold so little that it is worth moving, so that free space comes
// together in whole arenas. The moving itself is done by those who know the files (fs/mover.cc);
// here nothing new is put into such an arena while there is room elsewhere. That is a preference
// and no more: what is free there counts as free as before.
//
// Crash consequences: none, all of it is in memory only.
#include "block/space_impl.h"

namespace etcfs::block {
namespace {

using log::field;
constexpr std::size_t kMostAtOnce = 16;

}  // namespace

// From the emptiest on, as long as what they hold fits into the fullest of the others.
Result<std::uint64_t> Space::start_emptying(unsigned percent) {
  Impl& s = *impl_;
  if (s.restoring || s.geometry.wrong_device()) return 0;
  const auto locked = s.ownership.lock();
  ETCFS_CHECK(s.directory.refresh());
  if (!s.queue.may_claim()) return 0;  // somebody needs the space now
  struct Candidate {
    std::uint64_t used, free;
    ArenaNo n;
  };
  std::vector<Candidate> partly;
  for (std::uint32_t i = 0; i < s.directory.records().size(); ++i) {
    const ArenaNo n{i};
    const OwnedArena* arena = s.allocator.find(n);
    if (arena && (arena->closed() || arena->map.unwritten_blocks() > 0)) continue;
    if (!arena && !s.ownership.claimable(n)) continue;
    const std::uint64_t capacity = s.geometry.capacity(n);
    const std::uint64_t used =
        arena ? arena->map.published_blocks() : s.directory.records()[i].summary.used_blocks;
    if (used > 0 && used < capacity) partly.push_back({used, capacity - used, n});
  }
  std::sort(partly.begin(), partly.end(), [](const Candidate& a, const Candidate& b) {
    return std::pair(a.used, a.n) < std::pair(b.used, b.n);
  });
  std::vector<ArenaNo> todo;
  std::uint64_t room = 0;
  std::size_t receivers = partly.size();  // from here on
  for (std::size_t i = 0; i < receivers && todo.size() < kMostAtOnce; ++i) {
    if (partly[i].used * 100 > percent * (partly[i].used + partly[i].free)) break;
    while (room < partly[i].used && receivers > i + 1 && partly.size() - receivers < kMostAtOnce)
      room += partly[--receivers].free;
    if (room < partly[i].used) break;
    room -= partly[i].used;
    todo.push_back(partly[i].n);
  }
  if (todo.empty()) return 0;
  // Each claim takes its time, and what was seen before it may be old.
  const auto own = [&s](ArenaNo n) -> Result<const OwnedArena*> {
    if (!s.allocator.find(n) && s.queue.may_claim() && s.ownership.claimable(n))
      ETCFS_CHECK(s.ownership.claim(n));
    return s.allocator.find(n);
  };
  for (std::size_t i = receivers; i < partly.size(); ++i) ETCFS_CHECK(own(partly[i].n));
  std::uint64_t chosen = 0;
  for (const ArenaNo n : todo) {
    ETCFS_TRY(const OwnedArena* const arena, own(n));
    if (!arena || arena->closed()) continue;
    s.allocator.start_evacuating(n);
    ++chosen;
  }
  ETCFS_LOG_DEBUG("arenas are being emptied", field("arenas", chosen));
  return chosen;
}

}  // namespace etcfs::block
