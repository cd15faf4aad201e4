// SplitWrites remembers how the latest direct writes have extended each file, so that a call that
// fails in a later part can be undone.
//
// The kernel fails the whole call then, and truncates the file to its cached size
// (fuse_direct_IO). That size may be stale, so the truncate must not be executed as it is. The
// kernel raises its size at the end of each successful call. Bytes that it has sent beyond that
// size therefore belong to the failed call.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <unordered_map>

#include "fs/types.h"

namespace etcfs::fs {

class SplitWrites {
 public:
  struct Part {
    Handle handle = 0;
    std::uint64_t offset = 0, bytes = 0;  // as the kernel has sent it
  };

  // Under the file's exclusive lock. The sizes are the file's, before and after the write.
  void note_stored(Ino file, const Part& part, std::uint64_t stored_at, std::uint64_t old_size,
                   std::uint64_t size) {
    if (size == old_size || stored_at < part.offset) return forget(file);
    const std::uint64_t shift = stored_at - part.offset;
    Run& run = runs_[file];
    if (!run.continues(part) || run.shift != shift || run.size != old_size)
      run = {.handle = part.handle, .shift = shift, .old_size = old_size};
    run.next = part.offset + part.bytes;
    run.size = size;
    run.refusal.reset();
  }
  void note_refused(Ino file, const Part& part, std::uint64_t size, Reason cause) {
    Run& run = runs_[file];
    if (!run.continues(part) || run.size != size)
      run = {.handle = part.handle, .old_size = size, .size = size};
    run.next = part.offset + part.bytes;
    run.any_refused = true;
    run.refusal = cause;
  }
  // Other nodes may see or change the bytes, or the file is closed.
  void forget(Ino file) {
    if (!runs_.empty()) runs_.erase(file);
  }

  // The error of the last part, if this one begins where that would have ended. WriteOrder covers
  // only parts that arrive before that reply: later, only the file's size tells them from a new
  // call.
  std::optional<Reason> refusal_before(Ino file, const Part& part, std::uint64_t size) const {
    const auto it = runs_.find(file);
    if (it == runs_.end() || it->second.size != size || part.offset == size) return std::nullopt;
    return it->second.continues(part) ? it->second.refusal : std::nullopt;
  }
  // The size without the bytes of the failed call. Nothing if none are known.
  std::optional<std::uint64_t> size_without_call(Ino file, Handle handle, std::uint64_t kernel_size,
                                                 std::uint64_t size) const {
    const auto it = runs_.find(file);
    if (it == runs_.end()) return std::nullopt;
    const Run& run = it->second;
    const std::uint64_t kept = std::max(run.old_size, kernel_size + run.shift);
    if (!run.any_refused || run.handle != handle || run.size != size || kept >= size)
      return std::nullopt;
    return kept;
  }

 private:
  // Consecutive parts of one descriptor, from one or more calls.
  struct Run {
    bool continues(const Part& part) const { return handle == part.handle && next == part.offset; }

    Handle handle = 0;
    std::uint64_t next = 0;   // the kernel's offset after the last part
    std::uint64_t shift = 0;  // of an append, from the kernel's offset to the true one
    std::uint64_t old_size = 0, size = 0;
    bool any_refused = false;
    std::optional<Reason> refusal{};  // of the last part
  };

  std::unordered_map<Ino, Run> runs_;
};

}  // namespace etcfs::fs
