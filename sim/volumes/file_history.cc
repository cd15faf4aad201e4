#include "sim/volumes/file_history.h"

#include <algorithm>
#include <cstring>

namespace etcfs::sim {
namespace {

constexpr std::uint64_t kGarbage = UINT64_MAX;

std::uint64_t tag_at(std::string_view content, std::uint64_t sector) {
  if (sector * kSectorBytes >= content.size()) return 0;
  const std::string_view bytes = content.substr(sector * kSectorBytes, kSectorBytes);
  std::uint64_t tag = 0;
  if (bytes.size() != kSectorBytes || !bytes.starts_with(bytes.substr(sizeof tag))) return kGarbage;
  std::memcpy(&tag, bytes.data(), sizeof tag);
  return tag;
}

}  // namespace

std::string FileHistory::bytes(std::uint64_t tag, std::uint64_t sectors) {
  std::string data(sectors * kSectorBytes, '\0');
  for (std::size_t at = 0; at < data.size(); at += sizeof tag)
    std::memcpy(&data[at], &tag, sizeof tag);
  return data;
}

std::size_t FileHistory::begin(const Change& change) {
  changes_.push_back(change);
  return changes_.size() - 1;
}

void FileHistory::complete(std::size_t index, Tick now, std::shared_ptr<const Life> life) {
  changes_[index].done = now;
  changes_[index].life = std::move(life);
}

void FileHistory::sync(const Life& life) {
  for (Change& change : changes_)
    if (change.life.get() == &life) change.life = nullptr;
}

std::optional<std::string> FileHistory::check(std::string_view content, Tick from, Tick to) const {
  std::uint64_t sectors = std::max(content.size(), initial_.size()) / kSectorBytes + 1;
  for (const Change& change : changes_)
    if (change.tag != 0) sectors = std::max(sectors, change.end);
  for (std::uint64_t sector = 0; sector < sectors; sector++) {
    const std::uint64_t tag = tag_at(content, sector);
    const auto last = std::find_if(changes_.rbegin(), changes_.rend(), [&](const Change& change) {
      if (sector < change.first || sector >= change.end || change.begun > to) return false;
      const bool certain = change.done < from && (!change.life || change.life->ended > to);
      return change.tag == tag || certain;
    });
    const std::uint64_t expected = last == changes_.rend() ? tag_at(initial_, sector) : last->tag;
    if (tag != expected)
      return "sector " + std::to_string(sector) + " has " +
             (tag == kGarbage ? "garbage" : "tag " + std::to_string(tag)) + " instead of tag " +
             std::to_string(expected);
  }
  return std::nullopt;
}

}  // namespace etcfs::sim
