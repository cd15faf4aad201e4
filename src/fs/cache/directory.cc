#include "fs/cache/directory.h"

#include <span>
#include <utility>

namespace etcfs::fs {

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
  if (!knows(name)) put(name, entry);
}

void Directory::learn_absent(std::string_view name) {
  if (!knows(name)) absent_.emplace(name);
}

void Directory::set_complete() {
  complete_ = true;
  absent_.clear();
}

Directory::Saved Directory::save(std::size_t limit) {
  const std::optional<EntryLog::Position> position = log_.position();
  order_.clear();
  if (!position && entries_.size() > limit) {
    entries_.clear();
    complete_ = false;
  }
  return {std::move(entries_), complete_, read_at_, position};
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
  complete_ = saved.complete;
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

void Directory::put(std::string_view name, const DirEntry& entry) {
  auto [it, fresh] = entries_.try_emplace(std::string(name), entry);
  if (!fresh) {
    if (ordered_) order_.erase(it->second.cookie);
    it->second = entry;
  }
  if (ordered_) order_[entry.cookie] = &*it;
  if (!complete_) absent_.erase(it->first);
}

void Directory::erase(std::string_view name) {
  const auto it = entries_.find(name);
  if (it == entries_.end()) return;
  if (ordered_) order_.erase(it->second.cookie);
  entries_.erase(it);
  if (!complete_) absent_.emplace(name);
}

void Directory::clear() {
  generation_ = next_generation();
  loaded_ = complete_ = ordered_ = false;
  single_loads_ = 0;
  order_.clear();
  entries_.clear();
  absent_.clear();
  log_ = {};
  inode_.reset();
}

}  // namespace etcfs::fs
