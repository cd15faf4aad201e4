#include "volume/table.h"

#include <algorithm>

#include "block/identity.h"
#include "block/little_endian.h"
#include "rt/pacer.h"

namespace etcfs::volume {
namespace {

constexpr std::string_view kMagic = "EtcFStb1";
constexpr std::size_t kHashBytes = 32;
constexpr std::size_t kTrailerBytes = kMagic.size() + 8 + kHashBytes;
constexpr std::size_t kPageBytes = std::size_t{32}
                                   << 10;  // a page ends with the record that fills it
constexpr std::size_t kMaxPageBytes = kPageBytes + kMaxTableKeyBytes + kMaxTableValueBytes + 32;
constexpr std::size_t kMaxIndexBytes = std::size_t{256} << 20;
constexpr std::size_t kCachedPages = 32;

void append_number(std::string& out, std::uint64_t value) {
  for (; value >= 0x80; value >>= 7) out += static_cast<char>(value | 0x80);
  out += static_cast<char>(value);
}

void append_bytes(std::string& out, std::string_view bytes) {
  append_number(out, bytes.size());
  out += bytes;
}

class Input {
 public:
  explicit Input(std::string_view bytes) : rest_(bytes) {}
  bool empty() const { return rest_.empty(); }

  Result<std::uint64_t> number(std::uint64_t most) {
    std::uint64_t value = 0;
    for (unsigned shift = 0; shift < 63 && !rest_.empty(); shift += 7) {
      const auto byte = static_cast<unsigned char>(rest_.front());
      rest_.remove_prefix(1);
      value |= std::uint64_t{byte & 0x7fU} << shift;
      if (value > most) break;
      if (byte < 0x80) return value;
    }
    return Reason::kCorrupt;
  }

  Result<std::string_view> bytes(std::size_t most) {
    ETCFS_TRY(const std::uint64_t length, number(most));
    if (length > rest_.size()) return Reason::kCorrupt;
    const std::string_view taken = rest_.substr(0, length);
    rest_.remove_prefix(length);
    return taken;
  }

 private:
  std::string_view rest_;
};

// The error is that of the first copy.
template <class Read>
Result<std::string> read_any_copy(const ByteSources& copies, const Read& read) {
  Result<std::string> first = read(copies.front());
  for (std::size_t n = 1; !first && n < copies.size(); ++n)
    if (Result<std::string> other = read(copies[n])) return other;
  return first;
}

// Returns the index with the trailer.
Result<std::string> read_table_end(const ByteSources& copies, std::uint64_t size) {
  if (size < kTrailerBytes) return Reason::kCorrupt;
  const std::uint64_t index_end = size - kTrailerBytes;
  return read_any_copy(copies, [index_end](const ByteSource& source) -> Result<std::string> {
    ETCFS_TRY(const std::string trailer, source(index_end, kTrailerBytes));
    const std::uint64_t index_bytes = block::load_le(trailer, kMagic.size());
    if (!trailer.starts_with(kMagic) || index_bytes > index_end || index_bytes > kMaxIndexBytes)
      return Reason::kCorrupt;
    ETCFS_TRY(std::string index, source(index_end - index_bytes, index_bytes));
    if (!trailer.ends_with(block::sha256(index))) return Reason::kCorrupt;
    return std::move(index) + trailer;
  });
}

}  // namespace

Result<void> TableWriter::add(std::string_view key, std::string_view value) {
  if (key <= last_key_) return Reason::kInvalid;
  if (key.size() > kMaxTableKeyBytes || value.size() > kMaxTableValueBytes) return Reason::kTooBig;
  std::size_t shared = 0;
  if (page_records_++ == 0) {
    first_key_ = key;
  } else {
    shared = static_cast<std::size_t>(
        std::mismatch(key.begin(), key.end(), last_key_.begin(), last_key_.end()).first -
        key.begin());
  }
  append_number(page_, shared);
  append_bytes(page_, key.substr(shared));
  append_bytes(page_, value);
  last_key_ = key;
  return page_.size() >= kPageBytes ? end_page() : Result<void>();
}

Result<void> TableWriter::end_page() {
  append_bytes(index_, first_key_);
  append_number(index_, page_.size());
  append_number(index_, std::exchange(page_records_, 0));
  append_bytes(index_, block::sha256(page_));
  if (index_.size() > kMaxIndexBytes) return Reason::kTooBig;
  written_ += page_.size();
  ETCFS_CHECK(sink_(page_));
  page_.clear();
  return {};
}

Result<std::uint64_t> TableWriter::finish() {
  if (page_records_ > 0) ETCFS_CHECK(end_page());
  std::string trailer(kMagic);
  trailer.resize(kMagic.size() + 8);
  block::store_le(trailer, kMagic.size(), index_.size());
  trailer += block::sha256(index_);
  ETCFS_CHECK(sink_(index_ + trailer));
  return written_ + index_.size() + trailer.size();
}

struct TableReader::Page {
  struct Row {
    std::size_t key_at = 0, key_bytes = 0;
    std::string_view value;  // in `bytes`
  };
  std::string_view key(const Row& row) const { return {keys.data() + row.key_at, row.key_bytes}; }
  std::uint64_t rows_before(std::string_view bound) const {
    const auto is_before = [&](const Row& row) { return key(row) < bound; };
    return static_cast<std::uint64_t>(std::ranges::partition_point(rows, is_before) - rows.begin());
  }

  Result<void> parse() {
    std::string previous, current;
    for (Input in(bytes); !in.empty(); previous.swap(current)) {
      ETCFS_TRY(const std::uint64_t shared, in.number(previous.size()));
      ETCFS_TRY(const std::string_view rest, in.bytes(kMaxTableKeyBytes - shared));
      ETCFS_TRY(const std::string_view value, in.bytes(kMaxTableValueBytes));
      current.assign(previous, 0, shared).append(rest);
      if (current <= previous || rows.size() == kPageBytes) return Reason::kCorrupt;
      rows.push_back({keys.size(), current.size(), value});
      keys += current;
    }
    return {};
  }

  std::string bytes, keys;
  std::vector<Row> rows;
};

Result<std::unique_ptr<TableReader>> TableReader::open(ByteSources copies, std::uint64_t size) {
  ETCFS_TRY(const std::string end, read_table_end(copies, size));
  std::unique_ptr<TableReader> reader(new TableReader(std::move(copies), size));
  reader->hash_ = end.substr(end.size() - kHashBytes);
  ETCFS_CHECK(reader->parse_index({end.data(), end.size() - kTrailerBytes}, size - end.size()));
  return reader;
}

Result<void> TableReader::copy_to(const ByteSink& sink) {
  for (const PageInfo& info : index_) {
    ETCFS_TRY(const std::string bytes, read_page(info));
    ETCFS_CHECK(sink(bytes));
  }
  ETCFS_TRY(const std::string end, read_table_end(copies_, size_));
  return end.ends_with(hash_) ? sink(end) : Reason::kCorrupt;
}

Result<std::string> TableReader::read_page(const PageInfo& info) const {
  return read_any_copy(copies_, [&info](const ByteSource& source) -> Result<std::string> {
    ETCFS_TRY(std::string bytes, source(info.offset, info.bytes));
    if (block::sha256(bytes) != info.hash) return Reason::kCorrupt;
    return bytes;
  });
}

Result<void> TableReader::parse_index(std::string_view index, std::uint64_t page_bytes) {
  std::uint64_t offset = 0;
  rt::Pacer pacer;
  for (Input in(index); !in.empty(); pacer.step()) {
    PageInfo info{.offset = offset, .position = records_};
    ETCFS_TRY(info.first_key, in.bytes(kMaxTableKeyBytes));
    ETCFS_TRY(info.bytes, in.number(kMaxPageBytes));
    ETCFS_TRY(info.records, in.number(info.bytes));
    ETCFS_TRY(info.hash, in.bytes(kHashBytes));
    if (info.records == 0 || (!index_.empty() && info.first_key <= index_.back().first_key))
      return Reason::kCorrupt;
    offset += info.bytes;
    records_ += info.records;
    index_.push_back(std::move(info));
  }
  return offset == page_bytes ? Result<void>() : Reason::kCorrupt;
}

Result<TableReader::PageRef> TableReader::page(std::size_t number) {
  const auto found = std::find_if(cached_.begin(), cached_.end(),
                                  [number](const auto& item) { return item.first == number; });
  if (found != cached_.end()) {
    cached_.splice(cached_.begin(), cached_, found);
    return found->second;
  }
  const PageInfo& info = index_[number];
  const auto loaded = std::make_shared<Page>();
  ETCFS_TRY(loaded->bytes, read_page(info));
  ETCFS_CHECK(loaded->parse());
  const auto& rows = loaded->rows;
  if (rows.size() != info.records || loaded->key(rows.front()) != info.first_key)
    return Reason::kCorrupt;
  if (number + 1 < index_.size() && loaded->key(rows.back()) >= index_[number + 1].first_key)
    return Reason::kCorrupt;
  cached_.emplace_front(number, loaded);
  if (cached_.size() > kCachedPages) cached_.pop_back();
  return PageRef(loaded);
}

Result<std::optional<std::string>> TableReader::find(std::string_view key) {
  std::optional<std::string> value;
  ETCFS_CHECK(scan(key, [&](const Record& first) -> Result<bool> {
    if (first.key == key) value = first.value;
    return false;
  }));
  return value;
}

Result<std::uint64_t> TableReader::lower_bound(std::string_view key) {
  const auto after = std::ranges::partition_point(
      index_, [key](const PageInfo& info) { return info.first_key < key; });
  if (after == index_.begin()) return std::uint64_t{0};
  const auto number = static_cast<std::size_t>(after - index_.begin()) - 1;
  ETCFS_TRY(const PageRef loaded, page(number));
  return index_[number].position + loaded->rows_before(key);
}

Result<void> TableReader::scan(std::string_view prefix, const Visitor& visit,
                               std::uint64_t position) {
  const auto after = std::partition_point(index_.begin(), index_.end(), [&](const PageInfo& info) {
    return info.first_key <= prefix || info.position <= position;
  });
  const auto first = static_cast<std::size_t>(std::max(after - index_.begin(), std::ptrdiff_t{1}));
  for (std::size_t n = first - 1; n < index_.size(); ++n) {
    const PageInfo& info = index_[n];
    if (info.first_key > prefix && !info.first_key.starts_with(prefix)) break;
    ETCFS_TRY(const PageRef loaded, page(n));
    const auto& rows = loaded->rows;
    auto i = std::max(loaded->rows_before(prefix), position - std::min(position, info.position));
    for (; i < rows.size(); ++i) {
      const Record record{loaded->key(rows[i]), rows[i].value, info.position + i};
      if (!record.key.starts_with(prefix)) return {};
      ETCFS_TRY(const bool more, visit(record));
      if (!more) return {};
    }
  }
  return {};
}

}  // namespace etcfs::volume
