#include "fs/kernel/pinned_buffers.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxClearedThreads = 4096;

ReadReply owning_copy(const ReadReply& reply) {
  ReadReply copy;
  std::byte* const begin =
      copy.owned.emplace_back(block::Buffer::allocate(blocks_of(reply.bytes()) * kBlockBytes))
          .data();
  std::byte* end = begin;
  for (const auto piece : reply.pieces) end = std::ranges::copy(piece, end).out;
  copy.pieces.emplace_back(begin, end);
  return copy;
}

}  // namespace

PinnedBuffers::Invalidation::Invalidation(PinnedBuffers& buffers, std::span<const Ino> files)
    : buffers_(buffers) {
  for (const Ino file : files)
    if (buffers.opens_.may_be_mapped_writable(file)) mappable_.push_back(file);
  buffers.invalidating_.insert(mappable_.begin(), mappable_.end());
  if (!mappable_.empty()) buffers.cleared_.clear();
}

PinnedBuffers::Invalidation::~Invalidation() {
  for (const Ino file : mappable_) {
    buffers_.invalidating_.erase(buffers_.invalidating_.find(file));
    if (buffers_.opens_.has_mapped_writes(file) && buffers_.opens_.may_be_mapped_writable(file))
      buffers_.note_dropped(file);
  }
}

void PinnedBuffers::note_dropped(Ino file) {
  dropped_at_[file] = ++drops_;
  cleared_.clear();
}

// A page that another thread has faulted in again is mapped, so only earlier drops rely on that.
Result<void> PinnedBuffers::check(std::int32_t thread, Ino file, std::uint64_t offset,
                                  std::uint64_t drops, ReadReply& reply) {
  if ((invalidating_.empty() && dropped_at_.empty()) || cleared_.contains(thread) ||
      reply.bytes() == 0)
    return {};
  reply = owning_copy(reply);
  const auto buffer = kernel_.buffer_of(thread, {file, offset, reply.bytes()});
  if (!buffer) return {};
  if (buffer->files.empty()) {
    if (cleared_.size() >= kMaxClearedThreads) cleared_.clear();
    cleared_.insert(thread);
  }
  const auto invalidated_meanwhile = [&](Ino mapped) {
    const auto dropped = dropped_at_.find(mapped);
    return invalidating_.contains(mapped) ||
           (dropped != dropped_at_.end() && dropped->second > drops);
  };
  if (buffer->lacks_pages || std::ranges::any_of(buffer->files, invalidated_meanwhile))
    return Reason::kInterrupted;
  return {};
}

}  // namespace etcfs::fs
