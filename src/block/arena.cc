// How runs are found: word by word, with the count of free blocks per chunk to jump over chunks
// that are full or empty. A search that fails learns the longest run; that stays an upper bound
// (run_bound_) until a longer run is given back, so a fragmented arena is not searched again and
// again in vain.
#include "block/arena.h"

#include <algorithm>
#include <bit>
#include <cstring>
#include <numeric>

#include "base/assert.h"

namespace etcfs::block {
namespace {

using meta::kArenaChunkBlocks;
using meta::kArenaChunkShift;
constexpr std::uint64_t kWordBits = ChunkedBits::kWordBits;
constexpr std::uint64_t kChunkWords = ChunkedBits::kChunkWords;

// Calls fn(word index, mask) for each word that [at, at + length) touches.
template <class Fn>
void each_word(std::uint64_t at, std::uint64_t length, Fn fn) {
  while (length > 0) {
    const std::uint64_t shift = at % kWordBits;
    const std::uint64_t n = std::min(length, kWordBits - shift);
    const std::uint64_t mask = (n == kWordBits ? ~0ull : (1ull << n) - 1) << shift;
    fn(at / kWordBits, mask);
    at += n;
    length -= n;
  }
}

std::uint64_t count(std::uint64_t word) { return static_cast<std::uint64_t>(std::popcount(word)); }

}  // namespace

DeviceRange arena_span(const meta::Super& super, ArenaNo n) {
  const std::uint64_t first = super.arena_blocks * n.v;
  ETCFS_ASSERT(first < super.device_blocks);
  return {first, std::min(super.arena_blocks, super.device_blocks - first)};
}

std::uint64_t arena_capacity(const meta::Super& super, ArenaNo n) {
  return arena_span(super, n).blocks - (n.v == 0 ? kIdentityBlocks : 0);
}

std::uint32_t arena_chunks(const meta::Super& super, ArenaNo n) {
  return static_cast<std::uint32_t>((arena_span(super, n).blocks + kArenaChunkBlocks - 1) >>
                                    kArenaChunkShift);
}

ArenaMap::ArenaMap(DeviceRange span) : span_(span) {
  ETCFS_ASSERT(span.blocks > 0 && span.block % kArenaChunkBlocks == 0);
  const std::uint64_t chunks = (span.blocks + kArenaChunkBlocks - 1) >> kArenaChunkShift;
  used_.resize(chunks);
  published_.resize(chunks);
  free_ = chunks * kArenaChunkBlocks;
  contiguous_.fill(free_);
  mark_used(span.blocks, free_ - span.blocks);
  if (span.block == 0) mark_used(0, std::min(kIdentityBlocks, span.blocks));
  capacity_ = run_bound_ = free_;
}

Result<void> ArenaMap::load_chunk(std::uint32_t chunk, std::string_view bits) {
  if (chunk >= chunk_count() || bits.size() != kArenaChunkBlocks / 8) return Reason::kCorrupt;
  std::uint64_t words[kChunkWords];
  for (std::uint64_t w = 0; w < kChunkWords; ++w) {
    words[w] = 0;
    for (unsigned b = 0; b < 8; ++b)
      words[w] |= std::uint64_t{static_cast<unsigned char>(bits[w * 8 + b])} << (8 * b);
    if (words[w] & used_[chunk * kChunkWords + w]) return Reason::kCorrupt;
  }
  for (std::uint64_t w = 0; w < kChunkWords; ++w) {
    const std::uint64_t n = count(words[w]);
    set_used(chunk * kChunkWords + w, used_[chunk * kChunkWords + w] | words[w]);
    published_.set(chunk * kChunkWords + w, words[w]);
    published_count_ += n;
  }
  run_bound_ = std::min(run_bound_, free_);
  return {};
}

// The first free run of at least `want` blocks at or behind `from`; else the longest one there.
ArenaMap::Run ArenaMap::find_run(std::uint64_t from, std::uint64_t want) const {
  Run best, run;
  const auto end_run = [&] {
    if (run.length > best.length) best = run;
    run.length = 0;
  };
  const std::uint64_t words = used_.words();
  std::uint64_t w = from / kWordBits;
  std::uint64_t skip = from % kWordBits;  // blocks of the first word that do not count
  while (w < words) {
    if (w % kChunkWords == 0 && skip == 0) {
      const std::uint64_t n = kArenaChunkBlocks - used_.ones(w / kChunkWords);
      if (n == 0 || n == kArenaChunkBlocks) {
        if (n == 0) end_run();
        if (n != 0 && run.length == 0) run.at = w * kWordBits;
        run.length += n;
        if (run.length >= want) return run;
        w += kChunkWords;
        continue;
      }
    }
    std::uint64_t taken = used_[w] | (skip ? (1ull << skip) - 1 : 0);
    skip = 0;
    if (taken == ~0ull) {
      end_run();
      ++w;
      continue;
    }
    for (std::uint64_t at = 0; at < kWordBits;) {
      const std::uint64_t rest = taken >> at;
      const std::uint64_t zeros =
          rest ? static_cast<std::uint64_t>(std::countr_zero(rest)) : kWordBits - at;
      if (zeros > 0) {
        if (run.length == 0) run.at = w * kWordBits + at;
        run.length += zeros;
        if (run.length >= want) return run;
        at += zeros;
      }
      if (at >= kWordBits) break;
      end_run();
      at += static_cast<std::uint64_t>(std::countr_one(taken >> at));
    }
    ++w;
  }
  end_run();
  return best;
}

void ArenaMap::set_used(std::uint64_t word, std::uint64_t value) {
  constexpr std::uint64_t kUnitWords = kLongRunBlocks / kWordBits;
  const std::uint64_t before = used_[word];
  used_.store(word, value);
  free_ = free_ + count(before) - count(value);
  if ((before == 0) == (value == 0)) return;
  const auto change = [value](std::uint64_t& total, std::uint64_t blocks) {
    total = value == 0 ? total + blocks : total - blocks;
  };
  change(contiguous_[0], kWordBits);
  for (std::uint64_t other = 1; other < kUnitWords; ++other)
    if (used_[word ^ other] != 0) return;
  change(contiguous_[1], kLongRunBlocks);
}

void ArenaMap::mark_used(std::uint64_t at, std::uint64_t length) {
  each_word(at, length, [&](std::uint64_t w, std::uint64_t mask) {
    ETCFS_ASSERT((used_[w] & mask) == 0);  // no block is given out twice
    set_used(w, used_[w] | mask);
  });
}

DeviceRange ArenaMap::take(std::uint64_t at, std::uint64_t length) {
  mark_used(at, length);
  run_bound_ = std::min(run_bound_, free_);
  return {span_.block + at, length};
}

std::uint64_t ArenaMap::free_run(std::uint64_t block, std::uint64_t most) const {
  const std::uint64_t at = block - span_.block;
  std::uint64_t length = 0;
  while (length < most) {
    const std::uint64_t i = at + length;
    if (i >= span_.blocks) break;
    const std::uint64_t left = kWordBits - i % kWordBits;
    const std::uint64_t rest = used_[i / kWordBits] >> (i % kWordBits);
    const std::uint64_t zeros =
        rest ? std::min(left, static_cast<std::uint64_t>(std::countr_zero(rest))) : left;
    length += zeros;
    if (zeros < left) break;
  }
  return std::min(length, most);
}

std::uint64_t ArenaMap::last_free_block() const {
  ETCFS_ASSERT(free_ > 0);
  std::uint64_t chunks = used_.chunks();
  while (used_.ones(chunks - 1) == kArenaChunkBlocks) --chunks;
  std::uint64_t word = chunks * kChunkWords - 1;
  while (used_[word] == ~0ull) --word;
  return span_.block + word * kWordBits + std::bit_width(~used_[word]) - 1;
}

DeviceRange ArenaMap::take_at(std::uint64_t block, std::uint64_t most) {
  ETCFS_ASSERT(most > 0 && is_free(block));
  const std::uint64_t at = block - span_.block, length = free_run(block, most);
  // The cursor moves only when it stood here: an append to an old file is no reason to go there.
  if (cursor_ >= at && cursor_ < at + length) move_cursor(at + length);
  return take(at, length);
}

DeviceRange ArenaMap::take_run(std::uint64_t blocks) {
  ETCFS_ASSERT(blocks > 0);
  if (blocks > run_bound_ || blocks > free_) return {};
  Run run = find_run(cursor_, blocks);
  if (run.length < blocks && cursor_ != 0) run = find_run(0, blocks);
  if (run.length < blocks) {
    run_bound_ = run.length;
    return {};
  }
  if (blocks % kLargeRequestBlocks == 0) {
    const std::uint64_t unit = std::gcd(blocks, kLongRunBlocks);
    const std::uint64_t aligned = (run.at + unit - 1) / unit * unit;
    if (free_run(span_.block + aligned, blocks) == blocks) run.at = aligned;
  }
  move_cursor(run.at + blocks);
  return take(run.at, blocks);
}

void ArenaMap::extend(std::uint64_t blocks) {
  const std::uint64_t had = span_.blocks;
  ETCFS_ASSERT(blocks >= had);
  if (blocks == had) return;
  const std::uint64_t chunks = (blocks + kArenaChunkBlocks - 1) >> kArenaChunkShift;
  used_.resize(chunks, true);  // as what lies behind the end has always been
  published_.resize(chunks);
  for (ChunkedBits* bits : {&unwritten_, &pinned_, &held_, &withheld_})
    if (!bits->empty()) bits->resize(chunks);
  span_.blocks = blocks;
  capacity_ += blocks - had;
  give_back({span_.block + had, blocks - had});
}

void ArenaMap::give_back(DeviceRange range) {
  ETCFS_ASSERT(range.block >= span_.block && range.end() <= span_.end());
  each_word(range.block - span_.block, range.blocks, [&](std::uint64_t w, std::uint64_t mask) {
    ETCFS_ASSERT((used_[w] & mask) == mask && (published_[w] & mask) == 0);
    const std::uint64_t pinned = kept(w) & mask;
    if (pinned != 0) withheld_.set(w, pinned);
    mark_free(w, mask & ~pinned);
  });
  ETCFS_ASSERT(span_.block != 0 || range.block >= kIdentityBlocks);
  run_bound_ = std::min(free_, std::max(run_bound_, bound_of_run_around(range)));
}

// Counts `range` as free. Looks no further than a chunk to each side.
std::uint64_t ArenaMap::bound_of_run_around(DeviceRange range) const {
  if (run_bound_ >= kArenaChunkBlocks) return free_;
  const std::uint64_t at = range.block - span_.block;
  std::uint64_t before = 0;
  while (before < std::min(at, kArenaChunkBlocks) && !used_.test(at - before - 1)) {
    const std::uint64_t last = at - before - 1, bits = last % kWordBits + 1;
    before += std::min<std::uint64_t>(
        bits, std::countl_zero(used_[last / kWordBits] << (kWordBits - bits)));
  }
  const std::uint64_t after = free_run(range.end(), kArenaChunkBlocks);
  return std::max(before, after) >= kArenaChunkBlocks ? free_ : before + range.blocks + after;
}

void ArenaMap::mark_free(std::uint64_t word, std::uint64_t mask) {
  set_used(word, used_[word] & ~mask);
}

void ArenaMap::keep(ChunkedBits& bits, DeviceRange range) {
  ETCFS_ASSERT(range.block >= span_.block && range.end() <= span_.end());
  bits.resize(used_.chunks());
  withheld_.resize(used_.chunks());
  each_word(range.block - span_.block, range.blocks, [&](std::uint64_t w, std::uint64_t mask) {
    retained_count_ += count(mask & ~kept(w) & ~published_[w]);
    bits.set(w, mask);
    withheld_.set(w, mask & ~used_[w]);
    set_used(w, used_[w] | mask);
  });
  run_bound_ = std::min(run_bound_, free_);
}

void ArenaMap::free_unkept() {
  if (withheld_.empty()) return;
  retained_count_ = 0;
  for (std::uint64_t w = 0; w < withheld_.words(); ++w) {
    const std::uint64_t stays = kept(w);
    retained_count_ += count(stays & ~published_[w]);
    mark_free(w, withheld_[w] & ~stays);
    withheld_.clear(w, ~stays);
  }
  if (pinned_.empty() && held_.empty()) withheld_ = {};
  measure_runs();
}

void ArenaMap::set_pins(std::span<const DeviceRange> ranges) {
  pinned_ = {};
  for (const DeviceRange range : ranges) pin(range);
  free_unkept();
}

void ArenaMap::hold_published() {
  held_.resize(used_.chunks());
  withheld_.resize(used_.chunks());
  for (std::uint64_t w = 0; w < held_.words(); ++w) held_.set(w, published_[w]);
}

void ArenaMap::drop_holds() {
  if (held_.empty()) return;
  held_ = {};
  free_unkept();
}

std::uint64_t ArenaMap::uniformly_pinned(DeviceRange range) const {
  if (!has_pins()) return range.blocks;
  const bool pinned = is_pinned(range.block);
  std::uint64_t length = 1;
  while (length < range.blocks && is_pinned(range.block + length) == pinned) ++length;
  return length;
}

bool ArenaMap::all_withheld(DeviceRange range) const {
  if (!has_pins() || range.block < span_.block || range.end() > span_.end()) return false;
  bool all = true;
  each_word(range.block - span_.block, range.blocks, [&](std::uint64_t w, std::uint64_t mask) {
    all = all && (withheld_[w] & mask) == mask;
  });
  return all;
}

void ArenaMap::adopt(DeviceRange range) {
  ETCFS_ASSERT(all_withheld(range));
  each_word(range.block - span_.block, range.blocks,
            [&](std::uint64_t w, std::uint64_t mask) { withheld_.clear(w, mask); });
}

void ArenaMap::publish(DeviceRange range) {
  ETCFS_ASSERT(range.block >= span_.block && range.end() <= span_.end());
  each_word(range.block - span_.block, range.blocks, [&](std::uint64_t w, std::uint64_t mask) {
    ETCFS_ASSERT((used_[w] & mask) == mask && (published_[w] & mask) == 0);
    published_.set(w, mask);
    retained_count_ -= count(kept(w) & mask);
  });
  published_count_ += range.blocks;
}

std::uint64_t ArenaMap::unpublish(DeviceRange range) {
  ETCFS_ASSERT(range.block >= span_.block && range.end() <= span_.end());
  std::uint64_t n = 0;
  each_word(range.block - span_.block, range.blocks, [&](std::uint64_t w, std::uint64_t mask) {
    n += count(published_[w] & mask);
    retained_count_ += count(published_[w] & kept(w) & mask);
    published_.clear(w, mask);
  });
  published_count_ -= n;
  set_unwritten(range, false);
  return n;
}

void ArenaMap::set_unwritten(DeviceRange range, bool unwritten) {
  ETCFS_ASSERT(range.block >= span_.block && range.end() <= span_.end());
  if (unwritten) unwritten_.resize(used_.chunks());
  if (unwritten_.empty()) return;
  each_word(range.block - span_.block, range.blocks, [&](std::uint64_t w, std::uint64_t mask) {
    unwritten_count_ -= count(unwritten_[w] & mask);
    unwritten_.clear(w, mask);
    if (!unwritten) return;
    unwritten_.set(w, mask);
    unwritten_count_ += count(mask);
  });
  if (unwritten_count_ == 0) unwritten_ = {};
}

bool ArenaMap::all_published(DeviceRange range) const {
  if (range.block < span_.block || range.end() > span_.end()) return false;
  bool all = true;
  each_word(range.block - span_.block, range.blocks, [&](std::uint64_t w, std::uint64_t mask) {
    all = all && (published_[w] & mask) == mask;
  });
  return all;
}

std::string ArenaMap::chunk_bits(std::uint32_t chunk) const {
  std::string bits(kArenaChunkBlocks / 8, '\0');
  for (std::uint64_t w = 0; w < kChunkWords; ++w) {
    const std::uint64_t word = published_[chunk * kChunkWords + w];
    if constexpr (std::endian::native == std::endian::little) {
      std::memcpy(&bits[8 * w], &word, 8);
    } else {
      for (unsigned b = 0; b < 8; ++b) bits[8 * w + b] = static_cast<char>(word >> (8 * b) & 0xff);
    }
  }
  return bits;
}

}  // namespace etcfs::block
