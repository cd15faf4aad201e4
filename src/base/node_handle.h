// NodeHandle: the kernel's file handle of a FUSE node, for open_by_handle_at(2) and
// name_to_handle_at(2).
#pragma once

#include <fcntl.h>

#include <array>
#include <cstdint>

namespace etcfs {

class NodeHandle {
 public:
  explicit NodeHandle(std::uint64_t node = 0)
      : words_{static_cast<std::uint32_t>(node >> 32), static_cast<std::uint32_t>(node), 0} {}

  file_handle* get() { return reinterpret_cast<file_handle*>(this); }
  std::uint64_t node() const { return std::uint64_t{words_[0]} << 32 | words_[1]; }

 private:
  static constexpr int kIno64Generation = 0x81;  // FILEID_INO64_GEN

  // The layout of struct file_handle.
  [[maybe_unused]] unsigned bytes_ = sizeof words_;
  [[maybe_unused]] int type_ = kIno64Generation;
  std::array<std::uint32_t, 3> words_;  // the two halves of the node id, and the generation
};

}  // namespace etcfs
