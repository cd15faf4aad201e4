#include "meta/paged_range.h"

#include <fmt/format.h>

#include <algorithm>
#include <bitset>
#include <charconv>
#include <cmath>
#include <numeric>
#include <utility>

namespace etcfs::meta {
namespace {

constexpr std::string_view kHex = "0123456789abcdef";
constexpr std::size_t kFamilyKeyDigits = 10;
constexpr std::size_t kNumberBytes = 17;  // an inode number and one slash
constexpr std::int64_t kPlainPages = 4;   // a window with no more than these is not narrowed
constexpr double kFill = 0.9;             // of a page, so that most windows take one request
constexpr double kGrowth = 4;
constexpr int kPatientReplies = 16;          // after so many empty ones the growth accelerates
constexpr std::uint64_t kPatientBlocks = 4;  // after more sparse ones, requests span blocks

std::string_view all_bytes() {
  static const std::string bytes = [] {
    std::string out(256, '\0');
    std::iota(out.begin(), out.end(), 0);
    return out;
  }();
  return bytes;
}

std::size_t common_prefix(const std::string& a, const std::string& b) {
  return static_cast<std::size_t>(std::mismatch(a.begin(), a.end(), b.begin(), b.end()).first -
                                  a.begin());
}

double rank(std::string_view digits, char byte) {
  return static_cast<double>(std::count_if(digits.begin(), digits.end(), [byte](char digit) {
    return std::char_traits<char>::lt(digit, byte);
  }));
}

}  // namespace

PagedRange::PagedRange(RangeOp range) : request_(std::move(range)), end_(request_.end) {
  ETCFS_ASSERT(request_.limit > 0 && !end_.empty() && end_[0] != '\0');
  done_ = request_.key >= end_;
}

PagedRange PagedRange::of_families(const Keys& keys, std::string_view kind, RangeOp range,
                                   Family counter) {
  const std::string prefix = keys.all(kind);
  const std::string end = prefix_end(prefix);
  range.key = std::max(range.key, prefix);
  range.end = range.end.empty() ? end : std::min(range.end, end);
  PagedRange pages(std::move(range));
  pages.kind_prefix_ = prefix;
  pages.hex_end_ = prefix.size() + kNumberBytes;
  pages.counter_ = counter;
  pages.width_ = {prefix.size() + kFamilyKeyDigits - 1, kGrowth};
  if (!pages.done_) pages.plan();
  return pages;
}

std::vector<PagedRange> PagedRange::of_filesystem(const Keys& keys, RangeOp range, Family counter) {
  if (range.key.empty()) range.key = keys.prefix();
  if (range.end.empty()) range.end = prefix_end(keys.prefix());
  std::vector<PagedRange> parts;
  for (const char* kind : {"d", "i", "x"}) {
    RangeOp before = range;
    before.end = std::min(range.end, keys.all(kind));
    parts.emplace_back(std::move(before));
    parts.push_back(of_families(keys, kind, range, counter));
    range.key = std::max(range.key, prefix_end(keys.all(kind)));
  }
  parts.emplace_back(std::move(range));
  return parts;
}

void PagedRange::advance(const RangeReply& reply) {
  ETCFS_ASSERT(!done_);
  const bool cut = reply.more && !reply.kvs.empty();
  const std::int64_t taken = cut ? std::ssize(reply.kvs) : reply.count;
  const bool known = !windows_.empty() && windows_.back().end == request_.end;
  for (Window& window : windows_) window.keys_left -= taken;
  if (!reply.kvs.empty()) {
    if (empty_replies_ > kPatientReplies && !last_key_.empty())
      gap_position_ = common_prefix(last_key_, reply.kvs.front().key);
    last_key_ = reply.kvs.back().key;
    empty_replies_ = 0;
  }
  if (!known) rescale(reply.count);
  if (cut) {
    if (!known) windows_.push_back({request_.end, 0, width_});
    windows_.back().keys_left = reply.count - taken;
    measure(reply.kvs);
  }
  const std::string next = cut ? reply.kvs.back().key + '\0' : request_.end;
  if (!kind_prefix_.empty() && next < end_) count_sparse_blocks(next, taken);
  skip_to(next);
}

std::uint64_t PagedRange::family_of(const std::string& key) const {
  const std::string number = key.substr(kind_prefix_.size(), kFamilyKeyDigits);
  std::uint64_t family = 0;
  (void)std::from_chars(number.data(), number.data() + number.size(), family, 16);
  return family;
}

// A block of families is sparse if it holds less than a page. Each small volume has such a block.
void PagedRange::count_sparse_blocks(const std::string& next, std::int64_t keys) {
  keys_in_block_ += static_cast<std::uint64_t>(keys);
  const std::uint64_t from = family_of(request_.key) / kFamilyBlock;
  const std::uint64_t to = family_of(next) / kFamilyBlock;
  if (to <= from) return;
  const bool sparse = std::cmp_less(std::exchange(keys_in_block_, 0) / (to - from), request_.limit);
  sparse_blocks_ = sparse ? sparse_blocks_ + to - from : 0;
}

void PagedRange::fit_limit(const RangeReply& reply) {
  constexpr std::int64_t kPageBytes = 512 << 10, kMinKeys = 8, kMaxKeys = 256;
  std::int64_t bytes = 0;
  for (const KeyValue& kv : reply.kvs) bytes += std::ssize(kv.key) + std::ssize(kv.value);
  if (bytes > 0)
    request_.limit = std::clamp(kPageBytes * std::ssize(reply.kvs) / bytes, kMinKeys, kMaxKeys);
}

void PagedRange::skip_to(const std::string& key) {
  if (key <= request_.key) return;
  request_.key = key;
  for (; !windows_.empty() && windows_.back().end <= request_.key; windows_.pop_back())
    width_ = windows_.back().width_after;
  done_ = request_.key >= end_;
  if (!done_) plan();
}

// The values that the byte at `position` is expected to take. A separator has only one.
std::string_view PagedRange::digits(std::size_t position, char byte) const {
  if (position < hex_end_ && byte == '/') return "/";
  const std::string_view expected = position < hex_end_ ? kHex : alphabet_;
  return expected.size() > 1 && expected.find(byte) != std::string_view::npos ? expected
                                                                              : all_bytes();
}

// Learns the alphabet and the width of a full page.
void PagedRange::measure(const std::vector<KeyValue>& page) {
  std::bitset<256> seen;
  for (std::size_t i = 1; i < page.size(); ++i) {
    const std::size_t at = common_prefix(page[i - 1].key, page[i].key);
    if (at < hex_end_ || at == page[i - 1].key.size()) continue;
    seen.set(static_cast<unsigned char>(page[i - 1].key[at]));
    seen.set(static_cast<unsigned char>(page[i].key[at]));
  }
  alphabet_.clear();
  for (std::size_t byte = 0; byte < seen.size(); ++byte)
    if (seen[byte]) alphabet_ += static_cast<char>(byte);

  // Only the second half counts: the page may begin with outliers.
  const std::string& first = page[(page.size() - 1) / 2].key;
  const std::string& last = page.back().key;
  width_ = {last.size() - 1, 0};
  for (std::size_t at = common_prefix(first, last); at < last.size() && width_.step < 16; ++at) {
    const std::string_view base = digits(at, last[at]);
    width_ = {at, width_.step * static_cast<double>(base.size()) + rank(base, last[at]) -
                      (at < first.size() ? rank(base, first[at]) : 0)};
  }
  width_.step = std::max(1.0, 2 * kFill * width_.step);
}

void PagedRange::rescale(std::int64_t keys_found) {
  empty_replies_ = keys_found == 0 ? empty_replies_ + 1 : 0;
  if (empty_replies_ == kPatientReplies && gap_position_ < width_.position) {
    width_ = {gap_position_, 1 / kGrowth};
    empty_replies_ = 1;
  } else if (keys_found == 0) {
    width_.step *= std::pow(kGrowth, std::clamp(empty_replies_ - kPatientReplies, 1, 64));
  } else {
    width_.step *= std::min(
        kGrowth, kFill * static_cast<double>(request_.limit) / static_cast<double>(keys_found));
  }
}

// Returns the end of the range if the sum overflows.
std::string PagedRange::add_width(std::string key) {
  if (key.back() == '\0') key.pop_back();
  const auto base_at = [&](std::size_t at) {
    while (key.size() <= at) key += key.size() < hex_end_ || alphabet_.empty() ? '0' : alphabet_[0];
    return digits(at, key[at]);
  };
  const auto radix = [&](std::size_t at) { return static_cast<double>(base_at(at).size()); };
  while (width_.step > 0 && width_.step < 1) width_.step *= radix(++width_.position);
  while (width_.position > 0 && width_.step >= kGrowth * radix(width_.position))
    width_.step /= radix(width_.position--);
  if (width_.position == 0) return end_;

  auto carry = static_cast<std::size_t>(width_.step);
  for (std::size_t at = width_.position + 1; carry > 0 && at-- > 0;) {
    const std::string_view base = base_at(at);
    carry += base.find(key[at]);
    key[at] = base[carry % base.size()];
    carry /= base.size();
  }
  return carry > 0 ? end_ : key;
}

// The unused rest of a block of family numbers is a long gap, and dense keys may follow it. A
// request that has widened in the gap stops at the next block and starts narrow again. That takes
// about seven requests per block, so it is given up in a run of sparse blocks.
void PagedRange::stop_at_family_block() {
  if (counter_.v == 0 || empty_replies_ == 0) return;
  const std::uint64_t family = family_of(request_.key);
  if (family >= counter_.v) {
    request_.end = end_;
    return;
  }
  if (sparse_blocks_ >= kPatientBlocks) return;
  const std::string block =
      fmt::format("{}{:010x}", kind_prefix_, (family / kFamilyBlock + 1) * kFamilyBlock);
  if (block <= request_.key || block >= request_.end) return;
  request_.end = block;
  windows_.push_back({block, 0, {block.size() - 1, kGrowth}});
  empty_replies_ = 0;
}

void PagedRange::plan() {
  request_.end = windows_.empty() ? end_ : windows_.back().end;
  if (!windows_.empty() && windows_.back().keys_left <= kPlainPages * request_.limit) return;
  if (std::string near = add_width(request_.key); near > request_.key && near < request_.end)
    request_.end = std::move(near);
  if (windows_.empty() && !kind_prefix_.empty()) stop_at_family_block();
}

}  // namespace etcfs::meta
