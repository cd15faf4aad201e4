#include "block/space/deferred_free.h"

#include <charconv>
#include <map>
#include <string>
#include <utility>

#include "base/assert.h"
#include "base/log.h"
#include "meta/paged_range.h"

namespace etcfs::block {

std::optional<KeyHolder> holder_of(const meta::Keys& keys, std::string_view key) {
  constexpr std::size_t kDigits = 16;
  constexpr std::size_t kTail = 2 * (1 + kDigits) + kHeldKeySuffix.size();  // .<epoch>.<number>.r
  const auto parsed = keys.parse_freed(key);
  if (!parsed || !key.ends_with(kHeldKeySuffix) || parsed->unique.size() <= kTail)
    return std::nullopt;
  KeyHolder holder{NodeName(parsed->unique.substr(0, parsed->unique.size() - kTail)), {}};
  const char* digits = parsed->unique.data() + holder.node.size() + 1;
  if (std::from_chars(digits, digits + kDigits, holder.epoch.v, 16).ptr != digits + kDigits)
    return std::nullopt;
  return holder;
}

void DeferredFree::end_io(std::uint64_t ticket) {
  ETCFS_ASSERT(ticket >= oldest_ticket_ && ticket < next_ticket_);
  ended_[ticket - oldest_ticket_] = true;
  for (; !ended_.empty() && ended_.front(); ended_.pop_front()) ++oldest_ticket_;
  if (!waiting_.empty()) complete_ready();
}

std::vector<ArenaNo> DeferredFree::free(meta::Step& step, std::span<const DeviceRange> ranges) {
  std::vector<DeviceRange> own;
  std::map<ArenaNo, std::vector<DeviceRange>> foreign;
  geometry_.for_each_part(ranges, [&](ArenaNo n, DeviceRange part) {
    if (!allocator_.find(n)) {
      append_range(foreign[n], part);
    } else {
      own.push_back(part);
    }
  });
  reclaim_after(step, maps_.unpublish(step, own));
  std::vector<ArenaNo> arenas;
  for (const auto& [n, parts] : foreign) {
    put_freed_key(step, n, parts);
    arenas.push_back(n);
  }
  return arenas;
}

void DeferredFree::reclaim_after(meta::Step& step, std::vector<DeviceRange> parts) {
  if (parts.empty()) return;
  session_.on_commit(step, [this, parts = std::move(parts)]() mutable {
    wait_for_io({std::move(parts), std::nullopt});
  });
}

void DeferredFree::abandon(std::span<const DeviceRange> ranges) {
  Waiting waiting;
  geometry_.for_each_part(ranges, [&](ArenaNo, DeviceRange part) {
    allocator_.abandon(part);
    waiting.parts.push_back(part);
  });
  if (!waiting.parts.empty()) wait_for_io(std::move(waiting));
}

void DeferredFree::put_freed_key(meta::Step& step, ArenaNo n,
                                 const std::vector<DeviceRange>& ranges) {
  const std::string name =
      fmt::format("{}.{:016x}.{:016x}", session_.node(), session_.epoch().v, ++key_number_);
  meta::Mutation put{session_.keys().freed(n, name), meta::encode_freed(ranges)};
  if (!io_ended_before(next_ticket_)) {
    session_.on_commit(step, [this, put] { wait_for_io({{}, put}); });
    put.key += kHeldKeySuffix;
  }
  step.mutations.push_back(std::move(put));
}

void DeferredFree::wait_for_io(Waiting waiting) {
  waiting.ticket = next_ticket_;
  waiting_.push_back(std::move(waiting));
  complete_ready();
}

void DeferredFree::complete_ready() {
  for (; !waiting_.empty() && io_ended_before(waiting_.front().ticket); waiting_.pop_front()) {
    Waiting& ready = waiting_.front();
    for (const DeviceRange part : ready.parts) {
      // An unmount releases arenas without waiting for their pending frees.
      if (session_.stopped() && !allocator_.find(geometry_.arena_of(part.block))) continue;
      allocator_.reclaim(part);
    }
    if (ready.held_key) {
      renames_.push_back(std::move(*ready.held_key));
      wakeup_.signal();
    }
  }
}

void DeferredFree::rename_held_keys() {
  for (meta::Mutation& put : std::exchange(renames_, {})) {
    meta::Step step;
    step.erase(put.key + std::string(kHeldKeySuffix));
    step.mutations.push_back(std::move(put));
    session_.stream().append(std::move(step));
  }
}

Result<void> DeferredFree::adopt_held_keys() {
  constexpr std::int64_t kPageKeys = 1000;
  if (key_number_ == 0) return {};  // the first process of its epoch
  meta::PagedRange pages(prefix_range(session_.keys().all("freed"), kPageKeys));
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, session_.read(pages.request()));
    for (const meta::KeyValue& stored : page.kvs) {
      const auto holder = holder_of(session_.keys(), stored.key);
      if (!holder || !session_.is_self(holder->node, holder->epoch)) continue;
      renames_.push_back(
          {stored.key.substr(0, stored.key.size() - kHeldKeySuffix.size()), stored.value});
    }
    pages.advance(page);
  }
  return {};
}

}  // namespace etcfs::block
