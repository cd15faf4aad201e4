#include "fs/advisory/host/directory_lockers.h"

#include <fcntl.h>

#include <algorithm>

namespace etcfs::fs {
namespace {

constexpr std::int64_t kSearchOverhead = 32, kDirectoryCost = 4;
constexpr std::int64_t kSearchAllowance = 3000, kWalkerAllowance = 300;
constexpr unsigned kWalkerOpens = 5;                            // of directories, without a lock
constexpr Nanos kTimePerCost = std::chrono::microseconds(600);  // searches take 0.5 % of the time
constexpr Nanos kSavedTime = 1s;
constexpr Nanos kProgramIdle = 5s;  // a pid is not used again so soon

bool share_a_directory(const std::set<Ino>& a, const std::set<Ino>& b) {
  const std::set<Ino>&smaller = a.size() < b.size() ? a : b, &larger = a.size() < b.size() ? b : a;
  return std::ranges::any_of(smaller, [&](Ino ino) { return larger.contains(ino); });
}

}  // namespace

DirectoryLockers::Program& DirectoryLockers::program_of(std::int32_t process) {
  const Time now = rt::now();
  if (now >= next_cleanup_) {
    std::erase_if(programs_,
                  [now](const auto& item) { return item.second.last_used + kProgramIdle < now; });
    next_cleanup_ = now + kProgramIdle;
  }
  Program& program = programs_[process];
  program.last_used = now;
  return program;
}

Result<OpenReply> DirectoryLockers::open(std::int32_t thread, Ino ino, int open_flags,
                                         const std::function<Result<OpenReply>()>& open) {
  if (!d_.host) return open();
  const bool was_any_open = d_.locks.open_count() > 0;
  const std::int32_t process = d_.host->process_of(thread);
  const bool lists = (open_flags & O_NONBLOCK) != 0;
  const Result<OpenReply> reply =
      d_.locks.open(ino, lists ? DirectoryHolders::kLister : process, open);
  if (!reply || process == 0) return reply;
  Program& program = program_of(process);
  if (!was_any_open) program.searched = true;
  if (program.directories.size() > 2 * d_.locks.open_count() + kSearchOverhead)
    std::erase_if(program.directories, [this](Ino other) { return !d_.locks.is_open(other); });
  program.directories.insert(ino);
  program.opens = std::min(program.opens + 1, kWalkerOpens);
  if (!lists) program.only_lists = false;
  return reply;
}

bool DirectoryLockers::must_search(Program& program) {
  if (!program.searched || share_a_directory(program.directories, d_.locks.exposed())) return true;
  return share_a_directory(program.directories, d_.locks.uncovered()) && pay_for_search(program);
}

// A program that only lists directories gets one search, and none of the time that the node saves.
bool DirectoryLockers::pay_for_search(Program& program) {
  const std::int64_t cost = std::max(program.last_cost, kSearchOverhead);
  const std::int64_t allowance = program.opens < kWalkerOpens ? kSearchAllowance : kWalkerAllowance;
  if (program.spent < (program.only_lists ? 1 : allowance)) {
    program.spent += cost;
    return true;
  }
  const Time now = rt::now();
  if (paid_until_ > (program.only_lists ? now - kSavedTime : now)) return false;
  paid_until_ = std::max(paid_until_, now - kSavedTime) + cost * kTimePerCost;
  return true;
}

Result<void> DirectoryLockers::admit(const ProgramAccess& access) {
  if (d_.locks.exposed().empty() && (d_.locks.uncovered().empty() || !d_.locks.concern_others()))
    return {};
  const std::int32_t process = d_.host->process_of(access.thread);
  if (process == 0 || !must_search(program_of(process))) return {};
  const std::optional<OpenDirectories> open = d_.host->read_directories(access.thread);
  if (!open) return {};
  Program& program = program_of(process);
  program.searched = true;
  program.last_cost = kSearchOverhead + static_cast<std::int64_t>(open->descriptors) +
                      kDirectoryCost * static_cast<std::int64_t>(open->directories);
  for (const auto& [ino, mode] : open->locks) {
    program.directories.insert(ino);
    if (mode == FlockMode::kNone || d_.locks.covers(ino, mode)) continue;
    program.only_lists = false;
    program.spent = 0;
    program.opens = 0;
  }
  Result<void> claimed;  // the kernel repeats the call only once after kStale
  for (const auto& [ino, mode] : open->locks) {
    if (mode == FlockMode::kNone) continue;
    const Result<void> one = d_.locks.claim(ino, mode, access);
    if (!one && one.error() != Reason::kStale) return one;
    if (!one) claimed = one;
  }
  return claimed;
}

}  // namespace etcfs::fs
