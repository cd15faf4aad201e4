// Checksums: the sums of the blocks of one extent (docs/format/README.md). They are either in the
// extent's record, or in consecutive slots of a sum block on the device.
#pragma once

#include <compare>
#include <cstdint>
#include <span>
#include <utility>

namespace etcfs::meta {

inline constexpr std::uint64_t kRecordSums = 32;  // at most, for one extent
inline constexpr std::uint64_t kSumSlots = 1024;  // of a sum block

// CRC32C is linear, so all blocks that end with their own CRC32C have the same sum. It remains for
// data and filesystems from before the feature `xxh3`.
enum class SumKind : std::uint8_t { kCrc32c, kXxh3 };

// A sum block never changes, so these two fields identify its content.
struct SumBlock {
  std::uint64_t device_block = 0;
  std::uint32_t crc = 0;
  friend auto operator<=>(const SumBlock&, const SumBlock&) = default;
};

// Takes 16 bytes and moves cheaply, because extents are kept in sorted vectors.
class Checksums {
 public:
  Checksums() = default;  // there are none
  Checksums(SumKind kind, std::span<const std::uint32_t> values);
  Checksums(SumKind kind, SumBlock block, std::uint64_t slot);
  Checksums(const Checksums& other) : s_(other.s_) {
    if (on_heap()) store(other.values());
  }
  Checksums(Checksums&& other) noexcept : s_(std::exchange(other.s_, {})) {}
  Checksums& operator=(const Checksums& other) { return *this = Checksums(other); }
  Checksums& operator=(Checksums&& other) noexcept {
    std::swap(s_, other.s_);
    return *this;
  }
  ~Checksums() {
    if (on_heap()) delete[] s_.heap;
  }

  bool empty() const { return s_.count == 0 && s_.block == 0; }
  bool in_block() const { return s_.count == 0 && s_.block != 0; }
  SumKind kind() const { return s_.kind; }  // kCrc32c if there are none
  // Those in the record.
  std::span<const std::uint32_t> values() const { return {on_heap() ? s_.heap : s_.few, s_.count}; }
  // These two require in_block().
  SumBlock block() const { return {s_.block, s_.crc}; }
  std::uint64_t slot() const { return s_.slot; }

  Checksums slice(std::uint64_t skip, std::uint64_t blocks) const;
  // Adds the sums of the blocks that follow these `blocks`. Returns false, and changes nothing, if
  // one extent cannot have both.
  bool append(std::uint64_t blocks, const Checksums& next);
  bool operator==(const Checksums& other) const;

 private:
  static constexpr std::size_t kFew = 2;
  struct State {
    union {
      std::uint64_t block;  // if `count` is 0
      std::uint32_t few[kFew];
      std::uint32_t* heap;
    };
    std::uint32_t crc;
    std::uint16_t slot;
    std::uint8_t count;
    SumKind kind;
  };

  bool on_heap() const { return s_.count > kFew; }
  void store(std::span<const std::uint32_t> values);

  State s_{};
};

}  // namespace etcfs::meta
