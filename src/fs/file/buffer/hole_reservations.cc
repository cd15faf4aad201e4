#include "fs/file/buffer/hole_reservations.h"

#include <utility>

namespace etcfs::fs {
namespace {

constexpr Nanos kShortage = 20ms;  // after the last sign of one

}  // namespace

Holes HoleReservations::find(const InodeRef& file, std::uint64_t from, std::uint64_t to) {
  const DataUse data(file);
  Holes holes;
  const std::uint64_t end = blocks_of(std::min(to, file->size()));
  for (std::uint64_t block = from >> kBlockShift; block < end;) {
    const MapRun run = placed_at(*file, block, end);
    if (run.kind == MapRun::Kind::kHole) holes.add({block, block + run.blocks, run.blocks});
    block += run.blocks;
  }
  return holes;
}

HoleReservations::Entry& HoleReservations::entry(const InodeRef& file) {
  return files_.try_emplace(file->ino, ledger_, file).first->second;
}

std::uint64_t HoleReservations::reserved(Ino file) const {
  const auto it = files_.find(file);
  return it == files_.end() ? 0 : it->second.space.blocks();
}

std::uint64_t HoleReservations::missing(Ino file, std::uint64_t more) const {
  const auto it = files_.find(file);
  const std::uint64_t wanted =
      it == files_.end() ? std::min(kMaxBlocks, more) : it->second.wanted(more);
  return wanted - std::min(wanted, reserved(file));
}

bool HoleReservations::is_short(Ino file) const { return missing(file, 0) > 0; }

bool HoleReservations::has_quota(const InodeState& file, std::uint64_t blocks) const {
  return ledger_.within_quota(file, ReservationLedger::quota_for(blocks, 0));
}

bool HoleReservations::reserve_at_once(const InodeRef& file, std::uint64_t more) {
  const std::uint64_t blocks = missing(file->ino, more);
  if (blocks == 0) return true;
  const DataUse data(file);
  SpaceReservation space(ledger_, *file);
  if (in_shortage() || host_.metadata_is_full() || !has_quota(*file, blocks) ||
      !ledger_.has_spare(blocks) || !ledger_.reserve_spare(space, blocks))
    return false;
  keep(file, space);
  return true;
}

// A shortage evicts the holes of all files, also of this one, so the amount can fall meanwhile.
Result<void> HoleReservations::reserve(const InodeRef& file, std::uint64_t more) {
  const DataUse data(file);
  if (in_shortage()) rt::sleep_until(shortage_until_);
  for (std::uint64_t blocks = 0; (blocks = missing(file->ino, more)) > 0;) {
    if (host_.metadata_is_full()) return Reason::kMetadataFull;
    SpaceReservation space(ledger_, *file);
    const Result<void> got =
        has_quota(*file, blocks)
            ? ledger_.admit(
                  space, file,
                  {.blocks = blocks, .growth = blocks, .patience = SpaceDemand::Patience::kNone})
            : ledger_.obtain_quota(*file, ReservationLedger::quota_for(blocks, 0));
    if (!got && missing(file->ino, more) >= blocks) return got;
    if (space.blocks() > 0 && has_quota(*file, blocks)) keep(file, space);
  }
  return {};
}

// Other nodes must not refuse a write for lack of this quota before they have asked for it.
void HoleReservations::keep(const InodeRef& file, SpaceReservation& space) {
  ledger_.charge_quota(*file, static_cast<std::int64_t>(space.blocks()));
  ledger_.expect_truncate(*file);
  space.move_to(entry(file).space, space.blocks());
}

void HoleReservations::give(Entry& from, std::uint64_t blocks, SpaceReservation& into) {
  ledger_.charge_quota(*from.file, -static_cast<std::int64_t>(blocks));
  from.space.move_to(into, blocks);
}

void HoleReservations::fill(InodeState& file, std::uint64_t holes, std::uint64_t blocks,
                            SpaceReservation& into) {
  const auto it = files_.find(file.ino);
  if (it == files_.end()) return;
  Entry& filled = it->second;
  give(filled, blocks, into);
  // During an eviction, it is safe to count too many of the newer holes.
  std::uint64_t& count = filled.leaving ? *filled.leaving : filled.cached.blocks;
  count -= std::min(count, holes);
}

Holes HoleReservations::begin_eviction(Ino file) {
  const auto it = files_.find(file);
  if (it == files_.end()) return {};
  it->second.leaving = it->second.cached.blocks;
  return std::exchange(it->second.cached, {});
}

void HoleReservations::end_eviction(Ino file) {
  const auto it = files_.find(file);
  if (it == files_.end()) return;
  it->second.leaving.reset();
  trim(file);
}

void HoleReservations::forget(Ino file) {
  const auto it = files_.find(file);
  if (it == files_.end()) return;
  it->second.cached = {};
  end_eviction(file);
}

void HoleReservations::trim(Ino file) {
  Entry& trimmed = files_.at(file);
  const std::uint64_t held = trimmed.space.blocks();
  {
    SpaceReservation released(ledger_, *trimmed.file);
    give(trimmed, held - std::min(held, trimmed.wanted(0)), released);
  }
  if (trimmed.cached.blocks == 0) files_.erase(file);
}

std::vector<Ino> HoleReservations::files() const {
  std::vector<Ino> all;
  all.reserve(files_.size());
  for (const auto& [ino, entry] : files_) all.push_back(ino);
  return all;
}

void HoleReservations::note_shortage() {
  const auto reserves = [](const auto& file) { return file.second.space.blocks() > 0; };
  if (!on_shortage_ || std::ranges::none_of(files_, reserves)) return;
  shortage_until_ = rt::now() + kShortage;
  on_shortage_();
}

bool HoleReservations::will_free() const {
  return std::ranges::any_of(files_, [](const auto& file) {
    const FileData& data = *file.second.data;
    return file.second.space.blocks() > 0 &&
           !(data.reserved.awaits_more() && data.lock.has_writer());
  });
}

}  // namespace etcfs::fs
