#include "fs/handoff/query_responder.h"

#include <algorithm>
#include <memory>

#include "fs/lifecycle/task_set.h"
#include "meta/schema/query_answer.h"

namespace etcfs::fs {
namespace {

constexpr std::uint32_t kMaxQueriedFiles = 64;
constexpr std::uint64_t kAnswersPerListing = 8;  // ls -l asks several times for each file

}  // namespace

std::string QueryResponder::answer(Family f, const FileModes& files) {
  const std::vector<InodeRef> inodes = cached_files(f, files);
  if (!d_.lease.valid() ||
      std::ranges::none_of(inodes, [this](const InodeRef& file) { return take_answer(*file); }))
    return {};
  meta::QueryAnswer answer;
  for (const InodeRef& file : inodes) {
    if (file->gone() || file->rec().nlink == 0) continue;
    meta::Inode& record = answer.files[file->ino] = describe(*file);
    if (!d_.io.is_dirty(*file)) continue;
    if (!store(file)) return {};
    if (!d_.io.is_dirty(*file) && file->rec().nlink > 0) record = describe(*file);
  }
  return meta::encode(answer);
}

// No part of the family can be released meanwhile, so this does not wait for a stalled device.
bool QueryResponder::store(const InodeRef& file) {
  const Pin pin(d_.cache, file);
  const std::uint64_t withdrawals = d_.io.withdrawals();
  const auto stored = std::make_shared<bool>();
  const auto writeback = [this, file, stored] {
    const Result<void> flushed = d_.io.flush(file);
    *stored = flushed.has_value();
    if (!flushed) d_.opens.note_failed_writeback(file->ino, flushed.error());
  };
  const auto unhealthy = [this] { return !d_.lease.healthy(); };
  if (!await_task(d_.lifecycle, writeback, kDevicePatience, unhealthy)) return false;
  return *stored && d_.io.withdrawals() == withdrawals;
}

std::vector<InodeRef> QueryResponder::cached_files(Family f, const FileModes& files) const {
  std::vector<InodeRef> inodes;
  std::uint32_t asked = 0;
  for (const meta::FileRange& range : files.ranges())
    for (std::uint32_t index = range.first; index <= range.last; ++index) {
      if (++asked > kMaxQueriedFiles) return {};
      if (InodeRef file = d_.cache.find_file(Ino(f, index))) inodes.push_back(std::move(file));
    }
  return inodes;
}

// With the lock, the other node could cache the attributes. It gets the lock once its queries have
// cost more than reading the pages again would.
bool QueryResponder::take_answer(const InodeState& file) {
  const std::uint64_t worth = d_.kernel.bytes_lost_by_sharing(file) / d_.tuning.bytes_per_answer;
  if (worth < kAnswersPerListing) return false;
  const Time now = rt::now();
  std::erase_if(answers_,
                [&](const auto& a) { return a.second.since + d_.tuning.file_memory <= now; });
  return answers_.try_emplace(file.ino, Answers{now}).first->second.count++ < worth;
}

meta::Inode QueryResponder::describe(const InodeState& file) const {
  meta::Inode record = file.rec();
  record.size = file.size();
  // st_blocks includes the buffered data, and what a mapping may have stored.
  if (d_.io.is_dirty(file) || (record.extents.empty() && !record.external_extents)) {
    record.extents.clear();
    record.external_blocks = d_.io.blocks512(file) / (kBlockBytes / 512);
    record.external_extents = record.external_blocks > 0;
  }
  return record;
}

}  // namespace etcfs::fs
