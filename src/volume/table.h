// An immutable table of sorted keys and values, with an index and checksums
// (docs/format/volumes.md). The reader accepts any bytes, and reports damage as kCorrupt.
#pragma once

#include <functional>
#include <list>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace etcfs::volume {

// Both may block. A source returns exactly the bytes that it is asked for, or an error.
using ByteSink = std::function<Result<void>(std::string_view bytes)>;
using ByteSource = std::function<Result<std::string>(std::uint64_t offset, std::size_t length)>;
using ByteSources = std::vector<ByteSource>;  // copies of the same bytes; at least one

inline constexpr std::size_t kMaxTableKeyBytes = 1024;
inline constexpr std::size_t kMaxTableValueBytes = std::size_t{2} << 20;

class TableWriter {
 public:
  explicit TableWriter(ByteSink sink) : sink_(std::move(sink)) {}

  // kInvalid unless the keys ascend. kTooBig beyond the limits above.
  Result<void> add(std::string_view key, std::string_view value);
  // Returns the size of the table.
  Result<std::uint64_t> finish();

 private:
  Result<void> end_page();

  const ByteSink sink_;
  std::string page_, index_, first_key_, last_key_;
  std::uint64_t page_records_ = 0, written_ = 0;
};

// Any number of fibers may read at once. The reader keeps the index and a few pages in memory.
class TableReader {
 public:
  struct Record {
    std::string_view key, value;
    std::uint64_t position = 0;  // the number of records before it
  };
  // Returns whether to continue. May block.
  using Visitor = std::function<Result<bool>(const Record&)>;

  // Each page comes from the first copy in which it is intact.
  static Result<std::unique_ptr<TableReader>> open(ByteSources copies, std::uint64_t size);
  static Result<std::unique_ptr<TableReader>> open(ByteSource source, std::uint64_t size) {
    return open(ByteSources{std::move(source)}, size);
  }

  const std::string& hash() const { return hash_; }  // equal only for equal tables
  // Passes on all bytes of the table, each after its verification.
  Result<void> copy_to(const ByteSink& sink);

  std::uint64_t records() const { return records_; }
  Result<std::optional<std::string>> find(std::string_view key);
  // The number of records whose keys are less than `key`.
  Result<std::uint64_t> lower_bound(std::string_view key);
  // Visits the keys that begin with `prefix`, in order, except those before `position`.
  Result<void> scan(std::string_view prefix, const Visitor& visit, std::uint64_t position = 0);

 private:
  struct PageInfo {
    std::string first_key, hash;
    std::uint64_t offset = 0, bytes = 0, position = 0, records = 0;
  };
  struct Page;
  using PageRef = std::shared_ptr<const Page>;

  TableReader(ByteSources copies, std::uint64_t size) : copies_(std::move(copies)), size_(size) {}
  Result<void> parse_index(std::string_view index, std::uint64_t page_bytes);
  Result<std::string> read_page(const PageInfo& info) const;
  Result<PageRef> page(std::size_t number);

  const ByteSources copies_;
  const std::uint64_t size_;
  std::string hash_;
  std::vector<PageInfo> index_;
  std::uint64_t records_ = 0;
  std::list<std::pair<std::size_t, PageRef>> cached_;  // the most recently used first
};

}  // namespace etcfs::volume
