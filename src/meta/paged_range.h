// Reads a large key range in pages, at a cost to etcd that is proportional to the number of keys.
//
// etcd visits every key up to the end of a range to count them, whatever the limit, and puts wait
// meanwhile. PagedRange therefore gives each request a near end, estimated from the density of the
// keys seen so far. The estimate affects only the cost: the requests always tile the whole range.
// The class does no I/O, so the caller chooses the revision, the retries and the pauses:
//
//   for (PagedRange pages(op); !pages.done();) {
//     ETCFS_TRY(const RangeReply page, kv.range(pages.request(), at, deadline));
//     pages.advance(page);
//     ...  // page.kvs may be empty
//   }
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::meta {

inline constexpr std::uint64_t kFamilyBlock = 8192;  // family numbers that a node reserves at once

class PagedRange {
 public:
  // `range.limit` is the page size. The first request covers the whole range, so a range of up to
  // five pages takes no more requests than plain paging.
  explicit PagedRange(RangeOp range);

  // For keys that begin with a family or inode number (i, d, x, lock, hold, plock, orphan). Even
  // the first request is narrow. An empty `range.key` or `range.end` means the bound of the kind.
  // `counter` is the value of counter/family, or 0 if it is unknown; it is only a hint.
  static PagedRange of_families(const Keys& keys, std::string_view kind, RangeOp range,
                                Family counter = {});
  // Consecutive ranges that cover [range.key, range.end), by default the whole filesystem.
  static std::vector<PagedRange> of_filesystem(const Keys& keys, RangeOp range,
                                               Family counter = {});

  bool done() const { return done_; }
  // Every key below `request().key` has been delivered.
  const RangeOp& request() const { return request_; }
  // Takes the reply to request(). Call it before moving keys out of the reply.
  void advance(const RangeReply& reply);
  // For values whose sizes differ widely: adapts the page size to those in `reply`.
  void fit_limit(const RangeReply& reply);
  // Leaves out the keys below `key`.
  void skip_to(const std::string& key);

 private:
  // A distance between keys, which are read as numbers: `step` units of the byte at `position`.
  struct Width {
    std::size_t position = 0;
    double step = 0;
  };
  // An earlier request that held more than a page and has not been read to its end.
  struct Window {
    std::string end;
    std::int64_t keys_left = 0;
    Width width_after;
  };

  std::string_view digits(std::size_t position, char byte) const;
  void measure(const std::vector<KeyValue>& page);
  void rescale(std::int64_t keys_found);
  std::string add_width(std::string key);
  std::uint64_t family_of(const std::string& key) const;
  void count_sparse_blocks(const std::string& next, std::int64_t keys);
  void stop_at_family_block();
  void plan();

  RangeOp request_;
  std::string end_;
  bool done_ = false;
  Width width_;
  std::vector<Window> windows_;  // the innermost is last
  std::string alphabet_;         // bytes in which neighbouring keys differ, ascending
  int empty_replies_ = 0;        // in a row
  std::string last_key_;
  std::size_t gap_position_ = std::string::npos;  // where the keys around the last long gap differ
  // of_families() only
  std::string kind_prefix_;
  std::size_t hex_end_ = 0;
  Family counter_;
  std::uint64_t keys_in_block_ = 0;
  std::uint64_t sparse_blocks_ = 0;  // in a row
};

}  // namespace etcfs::meta
