#include "fs/data/mover.h"

#include <algorithm>
#include <charconv>
#include <vector>

#include "base/log.h"
#include "base/metrics.h"
#include "fs/file/extents/fragmented_ranges.h"
#include "meta/paged_range.h"
#include "meta/schema/features.h"
#include "rt/rate_limit.h"

namespace etcfs::fs {
namespace {

// A file is ours for as long as one part takes, and others may wait for it.
constexpr std::uint64_t kPartBlocks = FragmentedRanges::kBlocks;
constexpr std::size_t kRangesAtOnce = 64;
constexpr std::size_t kQuietFragments = 32;  // of a range: as many as with allocation clusters
constexpr unsigned kTries = 50;              // where much is being written
constexpr Nanos kTryPause = std::chrono::milliseconds(100);
constexpr unsigned kSparsePercent = 25;  // of an arena that is emptied without being asked for
constexpr int kLooksBetween = 60;        // from one emptying to the next
constexpr std::int64_t kPage = 1000;     // inodes in one look
constexpr Nanos kPagePause = std::chrono::milliseconds(20);

// By this factor the defragmenter works faster, and on less fragmented ranges.
std::size_t urgency(double etcd_fill) {
  return etcd_fill < 0.3 ? 1 : etcd_fill < 0.45 ? 2 : etcd_fill < 0.6 ? 4 : 8;
}

bool may_pass(Reason obstacle) {
  return obstacle == Reason::kShared || obstacle == Reason::kWouldBlock ||
         obstacle == Reason::kNoSpace || obstacle == Reason::kReadOnly;
}

bool parse(std::string_view text, std::initializer_list<std::uint64_t*> numbers) {
  const char* at = text.data();
  const char* const end = at + text.size();
  for (std::uint64_t* number : numbers) {
    if (number != *numbers.begin() && (at == end || *at++ != ' ')) return false;
    const auto [behind, error] = std::from_chars(at, end, *number);
    if (error != std::errc()) return false;
    at = behind;
  }
  return at == end;
}

}  // namespace

// --- one file

// Whether a live node other than this one has the file, or waits for something in its family.
Result<bool> Mover::used_elsewhere(Ino ino) const {
  const Family f = ino.family();
  const auto others = [&](const std::optional<meta::Keys::HolderKey>& key) {
    return key && key->node != d_.guard.node() && d_.membership.is_current(key->node, key->epoch);
  };
  const std::string locks = d_.keys.family_locks(f), wants = d_.keys.family_wants(f);
  ETCFS_TRY(const meta::RangeReply held, d_.reader.range({locks, meta::prefix_end(locks)}));
  for (const meta::KeyValue& kv : held.kvs) {
    if (!others(d_.keys.parse_lock(kv.key))) continue;
    const Result<meta::LockRecord> record = meta::decode_lock(kv.value);
    if (!record || FileModes::of(record->files).at(ino.index()) != LockMode::kNone) return true;
  }
  ETCFS_TRY(const meta::RangeReply asked, d_.reader.range({wants, meta::prefix_end(wants)}));
  return std::any_of(asked.kvs.begin(), asked.kvs.end(),
                     [&](const meta::KeyValue& kv) { return others(d_.keys.parse_want(kv.key)); });
}

Result<InodeRef> Mover::lock(Ino ino) const {
  if (!d_.cache.find_family(ino.family())) {
    ETCFS_TRY(const bool loading, d_.reader.is_loading(d_.keys, ino.family()));
    if (loading) return Reason::kBusy;
  }
  ETCFS_TRY(InodeRef file, d_.runner.regular_for_change(ino));
  // A file without links is temporary, and a restore relies on its blocks staying in place.
  if (file->rec().nlink == 0) return Reason::kBusy;
  return file;
}

// The next part from *block on that has data, and where it ends. Answers how many blocks were
// moved; which null: all of it, if it is scattered.
Result<std::uint64_t> Mover::move_part(Ino ino, std::uint64_t* block, std::uint64_t end,
                                       const FileIo::Which& which, bool keep_clusters) {
  const GatePass pass = d_.lifecycle.enter();  // the last write-back comes after us
  if (!pass) return Reason::kShutdown;
  ETCFS_TRY(const InodeRef file, lock(ino));
  const Pin pin(d_.cache, file);
  const Result<std::uint64_t> data = d_.io.seek(file, *block << kBlockShift, SeekWhat::kData);
  if (!data && data.error() != Reason::kNoSuchOffset) return data;
  const std::uint64_t first = data ? std::min(*data >> kBlockShift, end) : end;
  const std::uint64_t part_end = first + std::min(end - first, kPartBlocks);
  bool wanted = first < part_end;
  if (wanted && !which) {
    ETCFS_TRY(wanted, d_.io.scattered(file, first, part_end, keep_clusters));
  }
  Result<std::uint64_t> moved = 0;
  if (wanted) moved = d_.io.relocate(file, first, part_end, which);
  if (moved) metrics::add(metrics::Counter::kMovedBytes, *moved << kBlockShift);
  // It may have stopped before the end; what has been moved out of an arena is not there any more.
  if (moved && (!which || *moved == 0)) *block = part_end;
  return moved;
}

Result<void> Mover::move_file(Ino ino, std::uint64_t first, std::uint64_t end, std::uint64_t rate,
                              const FileIo::Which& which) {
  unsigned tries = 0;
  rt::RateLimit limit;
  for (std::uint64_t block = first; block < end && !d_.lifecycle.stopping();) {
    if (d_.read_only()) return Reason::kReadOnly;
    // Idle nodes keep their locks, so an operator's request must revoke them.
    if (!job_ && d_.cache.file_lock(ino) != LockMode::kExclusive) {
      ETCFS_TRY(const bool used, used_elsewhere(ino));
      if (used) return Reason::kBusy;
    }
    const Result<std::uint64_t> moved = move_part(ino, &block, end, which, /*keep_clusters=*/true);
    if (!moved) {
      if (moved.error() != Reason::kWouldBlock || ++tries == kTries) return moved.error();
      rest(kTryPause);
      continue;
    }
    tries = 0;
    const std::uint64_t bytes = *moved << kBlockShift;
    progress_.bytes += bytes;
    limit.charge(bytes, rate);
    if (bytes > 0) rest(limit.ready_at() - rt::now());
  }
  return {};
}

void Mover::rest(Nanos duration) { d_.lifecycle.sleep_for(duration); }

// --- in the background

void Mover::run() {
  const MoverOptions& o = d_.options;
  Time next_emptying = rt::now() + kLooksBetween * o.look;
  while (true) {
    d_.lifecycle.wait_for_work(o.look, [this] { return job_.has_value(); });
    if (d_.lifecycle.stopping()) return;
    if (job_) {
      empty_arenas(*job_);
      job_.reset();
      continue;
    }
    if (o.rate == 0 || d_.lease.suspended() || d_.read_only()) continue;
    join_noted();
    if (rt::now() < next_emptying || !d_.space.pieces_scarce(o.free_arenas)) continue;
    empty_arenas({kSparsePercent, o.rate});
    next_emptying = rt::now() + kLooksBetween * o.look;
  }
}

// Only what is ours now: whoever writes a file next notes it, too.
void Mover::join_noted() {
  FragmentedRanges& noted = d_.io.fragmented();
  const Time until = rt::now() + kLooksBetween * d_.options.look;  // arenas get their turn too
  for (std::size_t postponed = 0; postponed < kRangesAtOnce && !job_ && rt::now() < until;) {
    const std::size_t factor = urgency(d_.etcd_fill());
    const auto ranges = noted.take({.quiet_since = rt::now() - d_.options.quiet,
                                    .in_quiet_range = kQuietFragments / factor,
                                    .in_busy_range = FragmentedRanges::kMaxFragments / factor},
                                   kRangesAtOnce);
    if (ranges.empty()) return;
    for (const auto& [ino, first] : ranges) {
      rt::yield_to_all();
      if (d_.lifecycle.stopping()) return;
      if (d_.cache.file_lock(ino) != LockMode::kExclusive) continue;
      const std::uint64_t rate = std::min(d_.options.rate, UINT64_MAX / factor) * factor;
      const Result<void> moved =
          job_ ? Reason::kWouldBlock : move_file(ino, first, first + kPartBlocks, rate, {});
      if (moved || !may_pass(moved.error())) continue;
      noted.postpone({ino, first});
      ++postponed;
    }
  }
}

void Mover::empty_arenas(const Job& job) {
  progress_ = {.running = true};
  const Result<std::uint64_t> chosen = d_.space.start_emptying(job.percent);
  if (chosen && *chosen > 0) {
    // What has been published by now is in etcd, and nothing new comes to these arenas.
    Result<void> done = d_.stream.sync();
    if (done) done = scan("i", job);
    if (done) done = scan("x", job);
  }
  progress_.arenas = d_.space.stop_emptying();
  if (chosen && *chosen > 0)
    ETCFS_LOG_INFO("arenas emptied", log::field("arenas", progress_.arenas),
                   log::field("chosen", *chosen), log::field("bytes", progress_.bytes),
                   log::field("files_left", progress_.left));
  progress_.running = false;
}

// Looks through all inodes, or all lists of further extents, for what lies in these arenas.
Result<void> Mover::scan(const std::string& kind, const Job& job) {
  const auto which = [this](block::DeviceRange range) { return d_.space.emptied_part(range); };
  auto pages = meta::PagedRange::of_families(d_.keys, kind, {.limit = kPage});
  while (!d_.lifecycle.stopping()) {
    ETCFS_TRY(const meta::RangeReply reply, d_.reader.range(pages.request()));
    pages.advance(reply);
    for (const meta::KeyValue& kv : reply.kvs) {
      Ino ino;
      std::vector<meta::Extent> extents;
      if (const auto inode = d_.keys.parse_inode(kv.key)) {
        ino = *inode;
        if (auto record = meta::decode_inode(kv.value)) extents = std::move(record->extents);
      } else if (const auto chunk = d_.keys.parse_extents(kv.key)) {
        if (auto stored = meta::decode_extents(kv.value)) extents = std::move(*stored);
        ino = chunk->ino;
      }
      std::uint64_t first = UINT64_MAX, last = 0;
      for (const meta::Extent& e : extents) {
        if (which({e.device_block, e.blocks}).blocks == 0 &&
            (!e.owns_sum_block() || which(e.sum_range()).blocks == 0))
          continue;
        first = std::min(first, e.file_block);
        last = std::max(last, e.file_end());
      }
      if (first >= last) continue;
      if (const auto moved = move_file(ino, first, last, job.rate, which); !moved) {
        ++progress_.left;
        ETCFS_LOG_DEBUG("a file is left alone", log::field("ino", ino.v),
                        log::field("reason", reason_name(moved.error())));
      }
      if (d_.lifecycle.stopping()) return Reason::kShutdown;
    }
    if (pages.done()) return {};
    rest(kPagePause * std::ssize(reply.kvs) / kPage);
  }
  return Reason::kShutdown;
}

// --- requests

Result<void> Mover::check_exists(Ino ino) const {
  if (ino.is_directory()) return Reason::kInvalid;
  if (!d_.cache.find_file(ino)) {  // any number may be asked for, also of families that are to come
    ETCFS_TRY(const auto there, d_.reader.range({.key = d_.keys.inode(ino)}));
    if (there.kvs.empty()) return Reason::kNotFound;
  }
  return {};
}

Result<std::string> Mover::add_checksums(std::string_view request) {
  std::uint64_t number = 0, first = 0;
  if (!parse(request, {&number, &first})) return Reason::kInvalid;
  if ((d_.space.features() & meta::kFeatureChecksums) == 0) return Reason::kNotSupported;
  if (d_.read_only()) return Reason::kReadOnly;
  ETCFS_CHECK(check_exists(Ino{number}));
  const GatePass pass = d_.lifecycle.enter();
  if (!pass) return Reason::kShutdown;
  // A sum block comes from the blocks that this node has at hand.
  if (const std::uint64_t room = d_.space.overwrite_reserve() + 1; d_.space.reserve(room))
    d_.space.unreserve(room);
  ETCFS_TRY(const InodeRef file, lock(Ino{number}));
  const Pin pin(d_.cache, file);
  ETCFS_TRY(const AddedSums sums, d_.io.add_checksums(file, first));
  return fmt::format("{} {} {} {} {}", sums.next, sums.added, sums.in_place, sums.borrowed,
                     sums.converted);
}

Result<void> Mover::join(std::string_view request) {
  std::uint64_t number = 0, first = 0, bytes = 0, explains = 0;
  const bool parsed = parse(request, {&number, &first, &bytes}) ||
                      (parse(request, {&number, &first, &bytes, &explains}) && explains == 1);
  if (!parsed || first > INT64_MAX || bytes > kPartBlocks << kBlockShift) return Reason::kInvalid;
  const Ino ino{number};
  ETCFS_CHECK(check_exists(ino));
  std::uint64_t block = first >> kBlockShift;
  const auto moved = move_part(ino, &block, blocks_of(first + bytes), {}, /*keep_clusters=*/false);
  if (!moved && moved.error() == Reason::kShared && explains == 0) return Reason::kNoAttribute;
  if (!moved) return moved.error() == Reason::kWouldBlock ? Reason::kBusy : moved.error();
  return *moved > 0 ? Result<void>() : Reason::kNoAttribute;
}

Result<void> Mover::evacuate(std::string_view request) {
  std::uint64_t percent = 0, rate = 0;
  if (!parse(request, {&percent, &rate}) || percent == 0 || percent > 100 || rate < kMiB)
    return Reason::kInvalid;
  if (job_ || progress_.running) return Reason::kBusy;
  job_ = Job{static_cast<unsigned>(percent), rate};
  d_.lifecycle.wake_workers();
  return {};
}

std::string Mover::progress() const {
  return fmt::format("{} {} {} {}", job_ || progress_.running ? 1 : 0, progress_.arenas,
                     progress_.bytes, progress_.left);
}

}  // namespace etcfs::fs
