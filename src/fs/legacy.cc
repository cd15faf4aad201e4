#include "fs/legacy.h"

#include <algorithm>
#include <unordered_map>

#include "base/assert.h"

namespace etcfs::fs {
namespace {
using Table = MemoryFile::Table;
constexpr unsigned kFlagsBits = 32;  // of an open descriptor; what else is said of it stands above
constexpr unsigned kBlocksBits = 16;
constexpr unsigned kReleaseBit = kFlagsBits + 2, kUnlockBit = kFlagsBits + 3;  // of a lock
constexpr unsigned kLoanBit = kFlagsBits + 4;
}  // namespace

MemoryFile::Record record_of(const LegacyFile& f) {
  return {f.ino.v,
          f.size,
          f.cut,
          static_cast<std::uint64_t>(f.mtime.sec),
          static_cast<std::uint64_t>(f.ctime.sec),
          std::uint64_t{f.mtime.nsec} << 32 | f.ctime.nsec,
          f.mode};
}

MemoryFile::Record record_of(const LegacySegment& s) {
  ETCFS_ASSERT(s.blocks < 1u << kBlocksBits);
  return {s.ino.v, s.first, s.position >> kBlockShift << kBlocksBits | s.blocks, s.order};
}

MemoryFile::Record record_of(const OpenDescriptor& o) {
  return {o.handle, o.ino.v,
          static_cast<std::uint32_t>(o.flags) | std::uint64_t{o.directory} << kFlagsBits |
              std::uint64_t{o.direct} << (kFlagsBits + 1) |
              std::uint64_t{o.lost} << (kFlagsBits + 2) |
              std::uint64_t{o.unlocked} << (kFlagsBits + 3) |
              std::uint64_t{o.failed} << (kFlagsBits + 4) |
              std::uint64_t{o.holders_pending} << (kFlagsBits + 5) |
              std::uint64_t{o.stops_holders} << (kFlagsBits + 6) |
              std::uint64_t{o.new_failure} << (kFlagsBits + 7) |
              std::uint64_t{o.outdated} << (kFlagsBits + 8)};
}

// After a downgrade, release 0.3 would execute a forwarded operation of a new kind again. It takes this
// form for a request whose result is lost, and fails it.
constexpr std::uint64_t kNewKindBit = std::uint64_t{1} << 63;

MemoryFile::Record record_of(const Effect& e) {
  if (e.is_forwarded() && Ino{e.handle} == Effect::kNewKind) return {e.request, 0, e.value | kNewKindBit, 0};
  return {e.request, e.ino.v, e.handle, e.value};
}

MemoryFile::Record record_of(const LegacyLock& l) {
  return {l.ino.v, l.lock.start, l.lock.end, l.lock.owner,
          std::uint64_t{static_cast<std::uint32_t>(l.lock.pid)} |
              std::uint64_t{l.lock.kind == LockRequest::Kind::kFlock} << kFlagsBits |
              std::uint64_t{l.lock.type == LockRequest::Type::kWrite} << (kFlagsBits + 1)};
}

MemoryFile::Record release_record_of(const LegacyLock& release) {
  MemoryFile::Record record = record_of(release);
  record[4] |= std::uint64_t{1} << kReleaseBit |
               std::uint64_t{release.lock.type == LockRequest::Type::kUnlock} << kUnlockBit;
  return record;
}

MemoryFile::Record record_of(const cluster::JournaledLoan& loan) {
  return {loan.file.v, static_cast<std::uint64_t>(loan.mode), std::uint64_t{loan.borrowed}, 0,
          std::uint64_t{1} << kLoanBit};
}

MemoryFile::Record record_of(const LockOwner& o) { return {o.handle, o.owner}; }

std::vector<Kept> keep(MemoryFile* file, const Legacy& legacy) {
  std::vector<Kept> out;
  const auto put = [&](Table table, const MemoryFile::Record& record) {
    out.emplace_back().put(file, table, record);
  };
  for (Ino ino : legacy.lost) put(Table::kLost, {ino.v});
  for (const OpenDescriptor& o : legacy.open) put(Table::kOpens, record_of(o));
  for (const Effect& e : legacy.effects) {
    put(Table::kEffects, record_of(Effect{.request = e.request}));
    if (const Ino file = e.written_elsewhere(); file != Ino{})
      put(Table::kFiles, record_of(LegacyFile{.ino = file}));
  }
  for (const LegacyFile& f : legacy.files) put(Table::kFiles, record_of(f));
  for (const LegacyLock& l : legacy.locks) put(Table::kLocks, record_of(l));
  for (const LockOwner& o : legacy.lock_owners) put(Table::kOwners, record_of(o));
  for (std::size_t i = 0; i < std::min(legacy.discarded.size(), MemoryFile::kMaxDiscarded / 2); ++i)
    put(Table::kDiscarded, legacy.discarded[i].record());
  return out;
}

namespace {
// A process that dies while one Filesystem takes another's place leaves both records of a
// descriptor.
void merge_doubles(std::vector<OpenDescriptor>& open) {
  std::sort(open.begin(), open.end(),
            [](const auto& a, const auto& b) { return a.handle < b.handle; });
  std::size_t n = 0;
  for (const OpenDescriptor& o : open) {
    if (n == 0 || open[n - 1].handle != o.handle) {
      open[n++] = o;
      continue;
    }
    open[n - 1].lost = open[n - 1].lost || o.lost;
    open[n - 1].unlocked = open[n - 1].unlocked || o.unlocked;
    open[n - 1].failed = open[n - 1].failed || o.failed;
    open[n - 1].stops_holders = open[n - 1].stops_holders || o.stops_holders;
    open[n - 1].holders_pending = open[n - 1].holders_pending || o.holders_pending;
    open[n - 1].new_failure = open[n - 1].new_failure || o.new_failure;
    open[n - 1].outdated = open[n - 1].outdated || o.outdated;
  }
  open.resize(n);
}
}  // namespace

Legacy legacy_of(const MemoryFile& file) {
  Legacy out;
  out.stale_names_until = Time(Nanos(file.get(MemoryFile::kStaleNamesUntil)));
  std::unordered_map<Ino, std::size_t> place;
  file.each(Table::kFiles, [&](const MemoryFile::Record& r) {
    LegacyFile f{.ino = Ino{r[0]}, .size = r[1], .cut = r[2]};
    f.mtime = {static_cast<std::int64_t>(r[3]), static_cast<std::uint32_t>(r[5] >> 32)};
    f.ctime = {static_cast<std::int64_t>(r[4]), static_cast<std::uint32_t>(r[5])};
    f.mode = static_cast<std::uint32_t>(r[6]);
    place.emplace(f.ino, out.files.size());
    out.files.push_back(std::move(f));
  });
  file.each(Table::kSegments, [&](const MemoryFile::Record& r) {
    const auto of = place.find(Ino{r[0]});
    if (of == place.end()) return;  // of a file that is being deleted
    const std::uint64_t position = r[2] >> kBlocksBits << kBlockShift;
    out.files[of->second].segments.push_back(
        {Ino{r[0]}, r[1], static_cast<std::uint32_t>(r[2] & ((1u << kBlocksBits) - 1)), position,
         r[3], file.at(position)});
  });
  for (LegacyFile& f : out.files)
    std::sort(f.segments.begin(), f.segments.end(),
              [](const LegacySegment& a, const LegacySegment& b) { return a.order < b.order; });
  file.each(Table::kOpens, [&](const MemoryFile::Record& r) {
    out.open.push_back({.handle = r[0],
                        .ino = Ino{r[1]},
                        .flags = static_cast<int>(static_cast<std::uint32_t>(r[2])),
                        .directory = (r[2] >> kFlagsBits & 1) != 0,
                        .direct = (r[2] >> (kFlagsBits + 1) & 1) != 0,
                        .lost = (r[2] >> (kFlagsBits + 2) & 1) != 0,
                        .unlocked = (r[2] >> (kFlagsBits + 3) & 1) != 0,
                        .failed = (r[2] >> (kFlagsBits + 4) & 1) != 0,
                        .stops_holders = (r[2] >> (kFlagsBits + 6) & 1) != 0,
                        .holders_pending = (r[2] >> (kFlagsBits + 5) & 1) != 0,
                        .new_failure = (r[2] >> (kFlagsBits + 7) & 1) != 0,
                        .outdated = (r[2] >> (kFlagsBits + 8) & 1) != 0});
  });
  merge_doubles(out.open);
  file.each(Table::kPages, [&](const MemoryFile::Record& r) { out.pages.push_back(Ino{r[0]}); });
  file.each(Table::kEffects, [&](const MemoryFile::Record& r) {
    if (r[1] == 0 && r[3] == 0 && (r[2] & kNewKindBit) != 0)
      out.effects.push_back(Effect::forwarded(r[0], r[2] & ~kNewKindBit, Effect::kNewKind));
    else
      out.effects.push_back({r[0], Ino{r[1]}, r[2], r[3]});
  });
  file.each(Table::kLocks, [&](const MemoryFile::Record& r) {
    if (r[4] >> kLoanBit & 1)
      return out.loans.push_back({Ino{r[0]}, static_cast<meta::LockMode>(r[1]), r[2] != 0});
    LegacyLock l{.ino = Ino{r[0]}};
    l.lock.start = r[1];
    l.lock.end = r[2];
    l.lock.owner = r[3];
    l.lock.pid = static_cast<std::int32_t>(static_cast<std::uint32_t>(r[4]));
    if (r[4] >> kFlagsBits & 1) l.lock.kind = LockRequest::Kind::kFlock;
    l.lock.type =
        r[4] >> (kFlagsBits + 1) & 1 ? LockRequest::Type::kWrite : LockRequest::Type::kRead;
    if (r[4] >> kUnlockBit & 1) l.lock.type = LockRequest::Type::kUnlock;
    (r[4] >> kReleaseBit & 1 ? out.releases : out.locks).push_back(l);
  });
  std::stable_sort(out.locks.begin(), out.locks.end(),
                   [](const auto& a, const auto& b) { return a.ino < b.ino; });
  file.each(Table::kLost, [&](const MemoryFile::Record& r) { out.lost.push_back(Ino{r[0]}); });
  file.each(Table::kDiscarded,
            [&](const MemoryFile::Record& r) { out.discarded.push_back(Discarded::of(r)); });
  file.each(Table::kOwners, [&](const MemoryFile::Record& r) {
    out.lock_owners.push_back({r[0], r[1]});
  });
  return out;
}

}  // namespace etcfs::fs
