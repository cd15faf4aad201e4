#include "fs/cache/entry_log.h"

#include "rt/rt.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxChangesPerTurn = 4096;
// Up to kSmallHistory, turns are kept for nodes that use the directory less often than the others.
constexpr std::size_t kSmallHistory = 2 * kKiB, kMaxHistory = 128 * kKiB;
constexpr std::size_t kBytesPerChange = 24;

std::size_t bytes_of(const meta::EntryHistory::Turn& turn) {
  std::size_t bytes = 0;
  for (const meta::EntryChange& change : turn) bytes += change.name.size() + kBytesPerChange;
  return bytes;
}

}  // namespace

void EntryLog::record(std::string_view name, bool existed,
                      const std::optional<meta::Dirent>& entry) {
  if (!active()) return;
  const auto change = current_.try_emplace(std::string(name), Change{existed, {}}).first;
  change->second.entry = entry;
  if (!entry && !change->second.existed) current_.erase(change);
  if (current_.size() > kMaxChangesPerTurn) *this = {};
}

const meta::EntryHistory& EntryLog::finish_turn(std::size_t turns) {
  if (!active()) history_ = {.chain = rt::Runtime::current().random() | 1};
  if (!current_.empty()) {
    meta::EntryHistory::Turn& turn = history_.turns.emplace_back();
    for (const auto& [name, change] : current_) turn.push_back({name, change.entry});
    current_.clear();
  }
  std::size_t kept = 0, bytes = 0;
  for (auto turn = history_.turns.rbegin(); turn != history_.turns.rend(); ++turn, ++kept) {
    bytes += bytes_of(*turn);
    if (bytes > (kept < turns ? kMaxHistory : kSmallHistory)) break;
  }
  history_.first_turn += history_.turns.size() - kept;
  history_.turns.erase(history_.turns.begin(), history_.turns.end() - std::ptrdiff_t(kept));
  return history_;
}

std::optional<EntryLog::Position> EntryLog::position() const {
  if (!active() || !current_.empty()) return std::nullopt;
  return Position{history_.chain, history_.end_turn()};
}

}  // namespace etcfs::fs
