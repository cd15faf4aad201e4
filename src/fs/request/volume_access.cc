#include "fs/request/volume_access.h"

#include <utility>

namespace etcfs::fs {
namespace {

// The files of an older one are deleted by now, and behave like those of a removed volume.
constexpr std::size_t kRememberedRollbacks = 4096;

}  // namespace

void VolumeAccess::set(VolumeId volume, State state) {
  if (this->state(volume) == State::kReplaced) return;
  if (state == State::kWritable)
    states_.erase(volume);
  else
    states_[volume] = state;
}

void VolumeAccess::add_replaced(VolumeId volume, std::span<const volume::FamilyRange> families) {
  if (std::exchange(states_[volume], State::kReplaced) != State::kReplaced)
    history_.push_back(volume);
  for (const auto [first, end] : families) replaced_[first] = {end, volume};
  if (history_.size() <= kRememberedRollbacks) return;
  const VolumeId oldest = history_.front();
  history_.pop_front();
  states_.erase(oldest);
  std::erase_if(replaced_, [oldest](const auto& range) { return range.second.volume == oldest; });
}

}  // namespace etcfs::fs
