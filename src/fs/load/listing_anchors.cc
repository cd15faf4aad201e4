#include "fs/load/listing_anchors.h"

#include <algorithm>

#include "fs/cache/maps.h"
#include "meta/paged_range.h"
#include "meta/schema/records.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kAnchorMemory = 24 * kMiB, kBytesPerAnchor = 12;
constexpr std::size_t kAnchorsPerBatch = 1024;
constexpr std::int64_t kSearchPage = 4096;

std::uint64_t anchor_of(std::uint64_t cookie, std::string_view name) {
  constexpr std::uint64_t kHighestOfAnyOffset = (1 << 28) - 1, kForDamage = 1 << 20;
  return cookie >= meta::kFirstCookie ? cookie
                                      : kHighestOfAnyOffset - StringHash{}(name) % kForDamage;
}

}  // namespace

std::uint64_t ListingAnchors::remember(Ino directory, std::uint64_t cookie, std::string_view name) {
  if (batches_.empty() || batches_.front().directory != directory ||
      batches_.front().anchors.size() == kAnchorsPerBatch) {
    if (!batches_.empty()) batches_.front().names.shrink_to_fit();
    for (; bytes_ > kAnchorMemory; batches_.pop_back())
      bytes_ -= sizeof(Batch) + batches_.back().names.size() +
                batches_.back().anchors.size() * kBytesPerAnchor;
    batches_.push_front({.directory = directory});
    bytes_ += sizeof(Batch);
  }
  Batch& batch = batches_.front();
  batch.names += name;
  batch.ends.push_back(static_cast<std::uint32_t>(batch.names.size()));
  bytes_ += name.size() + kBytesPerAnchor;
  return batch.anchors.emplace_back(anchor_of(cookie, name));
}

Result<std::string> ListingAnchors::name_of(Ino directory, std::uint64_t anchor) {
  // The latest wins, so that a listing also ends if damage has given two entries one cookie.
  for (const Batch& batch : batches_) {
    if (batch.directory != directory) continue;
    const auto found = std::find(batch.anchors.rbegin(), batch.anchors.rend(), anchor);
    if (found == batch.anchors.rend()) continue;
    const auto index = static_cast<std::size_t>(batch.anchors.rend() - found - 1);
    const std::size_t begin = index == 0 ? 0 : batch.ends[index - 1];
    return batch.names.substr(begin, batch.ends[index] - begin);
  }
  ETCFS_CHECK(d_.stream.sync());
  Result<std::string> name = search(directory, anchor, Revision{});
  if (name || name.error() != Reason::kStale) return name;
  do {
    ETCFS_TRY(const Revision at, first_revision_with(directory, anchor));
    name = search(directory, anchor, at);
  } while (!name && name.error() == Reason::kCompacted);
  return name;
}

// What it passes is remembered, because a reader that seeks once may seek again. That never
// displaces the anchors of other readers.
Result<std::string> ListingAnchors::search(Ino directory, std::uint64_t anchor, Revision at) {
  const std::string prefix = d_.keys.entries(directory);
  for (meta::PagedRange pages({prefix, meta::prefix_end(prefix), kSearchPage}); !pages.done();) {
    ETCFS_TRY(const meta::RangeReply page, d_.reader.range(pages.request(), at));
    pages.advance(page);
    for (const meta::KeyValue& stored : page.kvs) {
      const auto entry = meta::decode_dirent(stored.value);
      const std::string_view name = std::string_view(stored.key).substr(prefix.size());
      const std::uint64_t cookie = entry ? entry->cookie : 0;
      const bool found = anchor_of(cookie, name) == anchor;
      if (found || bytes_ < kAnchorMemory / 2) remember(directory, cookie, name);
      if (found) return std::string(name);
    }
  }
  return Reason::kStale;
}

// The oldest revision that etcd still has and at which the cookie had been given out. If any
// revision has the entry, this one does.
Result<Revision> ListingAnchors::first_revision_with(Ino directory, std::uint64_t cookie) const {
  const meta::RangeOp inode{.key = d_.keys.inode(directory)};
  ETCFS_TRY(const meta::RangeReply now, d_.reader.range(inode));
  Revision low{1}, high = now.revision;
  while (low < high) {
    const Revision middle{low.v + (high.v - low.v) / 2};
    const auto then = d_.reader.range(inode, middle);
    if (!then && then.error() != Reason::kCompacted) return then.error();
    bool given = false;
    if (then && !then->kvs.empty()) {
      ETCFS_TRY(const meta::Inode record, meta::decode_inode(then->kvs[0].value));
      given = record.next_cookie > cookie;
    }
    if (given)
      high = middle;
    else
      low = Revision{middle.v + 1};
  }
  return high;
}

}  // namespace etcfs::fs
