#include "fs/cache/directory.h"

#include <span>
#include <utility>

namespace etcfs::fs {
namespace {

std::size_t memory_for(std::string_view name) {
  constexpr std::size_t kNode = 128, kInlineName = 15, kAllocation = 16;
  return kNode + (name.size() > kInlineName ? name.size() + kAllocation : 0);
}

// Increases, wraps around, and is never 0.
std::uint32_t change_stamp() { return static_cast<std::uint32_t>(next_generation() * 2 + 1); }

template <class Map>
std::string end_of_slice(const Map& map, const std::string& from) {
  constexpr int kNames = 4096;
  auto it = map.lower_bound(from);
  for (int i = 0; i < kNames && it != map.end(); ++i) ++it;
  return it == map.end() ? NameRanges::end_of_names() : it->first;
}

}  // namespace

// A damaged entry has no cookie, or one that is taken or out of range. It is listed at an unused
// one.
const Directory::Order& Directory::in_order() {
  constexpr std::uint64_t kAfterDotDot = 3;  // the lowest cookie that a listing returns
  const bool all_placed = order_.size() == entries_.size() && !order_.contains(0);
  if (std::exchange(ordered_, true) && all_placed) return order_;
  order_.clear();
  const std::uint64_t end = inode_ ? inode_->rec().next_cookie : UINT64_MAX;
  std::map<std::string_view, Entries::value_type*> unplaced;
  for (auto& entry : entries_) {
    const std::uint64_t cookie = entry.second.cookie;
    if (cookie < kAfterDotDot || cookie >= end || !order_.emplace(cookie, &entry).second)
      unplaced.emplace(entry.first, &entry);
  }
  std::uint64_t cookie = kAfterDotDot;
  for (const auto& [name, entry] : unplaced) {
    while (!order_.emplace(cookie, entry).second) ++cookie;
    entry->second.cookie = cookie;
    if (cookie >= end) inode_->record_.next_cookie = cookie + 1;  // the limit itself was damaged
  }
  return order_;
}

void Directory::begin_tenure(Revision read_at, meta::EntryHistory history) {
  loaded_ = true;
  generation_ = next_generation();
  read_at_ = read_at;
  log_ = EntryLog(std::move(history));
}

void Directory::learn(std::string_view name, const DirEntry& entry) {
  if (!knows(name)) insert(name, entry);
}

void Directory::learn_absent(std::string_view name) {
  if (!knows(name)) insert_absent(name, 0);
}

void Directory::set_complete() { known_.add_all(); }

void Directory::begin_trim() { trim_ = std::make_unique<Trim>(Trim{change_stamp(), ""}); }

bool Directory::trim_some() {
  if (!trim_ || trim_->next >= NameRanges::end_of_names()) return false;
  const std::string from = trim_->next;
  const std::string& to = trim_->next =
      std::min(end_of_slice(entries_, from), end_of_slice(absent_, from));
  counted_ = size();
  known_.remove_below(to);
  generation_ = next_generation();  // a load in flight may be older than what is forgotten here
  const auto committed = [this](std::uint32_t changed) {
    return changed == 0 || static_cast<std::int32_t>(trim_->began - changed) > 0;
  };
  const Time now = rt::now();
  for (auto it = entries_.lower_bound(from); it != entries_.end() && it->first < to;)
    it =
        committed(it->second.changed) && it->second.kernel.lapsed(now) ? remove(it) : std::next(it);
  for (auto next = absent_.lower_bound(from); next != absent_.end() && next->first < to;) {
    const auto it = next++;
    if (!committed(it->second)) continue;
    absent_bytes_ -= memory_for(it->first);
    absent_.erase(it);
  }
  return true;
}

Directory::Saved Directory::save(std::size_t limit, Discards& discards) {
  const std::optional<EntryLog::Position> position = log_.position();
  const std::size_t counted = size();
  discards.take(order_);
  discards.take(absent_);
  if (position || entries_.size() <= limit)
    return {std::move(entries_), known_, entry_bytes_, counted, read_at_, position};
  discards.take(entries_);
  return {.counted = counted};
}

bool Directory::can_restore(const Saved& saved) const {
  if (!saved.position) return false;
  const auto [chain, turn] = *saved.position;
  const meta::EntryHistory& history = log_.history();
  if (chain != history.chain) return false;
  return history.first_turn <= turn && turn <= history.end_turn();
}

void Directory::restore(Saved saved) {
  entries_ = std::move(saved.entries);
  known_ = std::move(saved.known);
  entry_bytes_ = saved.bytes;
  const meta::EntryHistory& history = log_.history();
  for (const auto& turn :
       std::span(history.turns).subspan(saved.position->turn - history.first_turn)) {
    for (const auto& [name, entry] : turn) {
      if (entry)
        put(name, {entry->ino, entry->cookie, static_cast<std::uint8_t>(entry->type)});
      else
        erase(name);
    }
  }
}

DirEntry& Directory::insert(std::string_view name, const DirEntry& entry) {
  auto [it, fresh] = entries_.try_emplace(std::string(name), entry);
  if (fresh) {
    entry_bytes_ += memory_for(name);
  } else {
    if (ordered_) order_.erase(it->second.cookie);
    it->second = entry;
  }
  it->second.kernel.entry_ = &*it;
  if (ordered_) order_[entry.cookie] = &*it;
  absent_bytes_ -= absent_.erase(it->first) * memory_for(name);
  return it->second;
}

Directory::Entries::iterator Directory::remove(Entries::iterator entry) {
  if (ordered_) order_.erase(entry->second.cookie);
  entry_bytes_ -= memory_for(entry->first);
  return entries_.erase(entry);
}

void Directory::insert_absent(std::string_view name, std::uint32_t changed) {
  if (absent_.insert_or_assign(std::string(name), changed).second)
    absent_bytes_ += memory_for(name);
}

void Directory::put(std::string_view name, const DirEntry& entry) {
  insert(name, entry).changed = change_stamp();
}

void Directory::erase(std::string_view name) {
  const auto it = entries_.find(name);
  if (it == entries_.end()) return;
  if (trim_ || !known_.contains(name)) insert_absent(name, change_stamp());
  remove(it);
}

void Directory::clear() {
  generation_ = next_generation();
  loaded_ = ordered_ = false;
  known_ = {};
  entry_bytes_ = absent_bytes_ = counted_ = 0;
  trim_.reset();
  single_loads_ = 0;
  order_.clear();
  entries_.clear();
  absent_.clear();
  log_ = {};
  inode_.reset();
}

}  // namespace etcfs::fs
