#include <archive.h>
#include <archive_entry.h>
#include <sys/stat.h>

#include <algorithm>
#include <charconv>
#include <cstring>

#include "base/text.h"
#include "ctl/dump/attributes.h"
#include "ctl/dump/checksum.h"
#include "ctl/dump/stream.h"

namespace etcfs::ctl::dump {
namespace {

using Archive = std::unique_ptr<archive, decltype(&archive_read_free)>;

constexpr std::size_t kReadBytes = 256 * kKiB;
constexpr std::size_t kMaxExtensionBytes = kMiB;  // libarchive's limit

std::uint64_t padded(std::uint64_t bytes) {
  return (bytes + kTarBlock - 1) / kTarBlock * kTarBlock;
}
bool all_zero(std::string_view bytes) {
  return bytes.find_first_not_of('\0') == std::string_view::npos;
}

std::string error_of(archive* archive) {
  const char* why = archive_error_string(archive);
  return why ? why : "unknown error";
}

std::optional<std::uint64_t> octal_field(std::string_view field) {
  field = trimmed(field.substr(0, field.find('\0')));
  std::uint64_t value = 0;
  const char* end = field.data() + field.size();
  if (std::from_chars(field.data(), end, value, 8).ptr != end) return std::nullopt;
  return value;
}

bool is_header(std::string_view block) {
  std::int64_t sum = 0, signed_sum = 0;  // old programs add signed bytes
  for (std::size_t i = 0; i < kTarBlock; ++i) {
    const char byte = i - kChecksumField < 8 ? ' ' : block[i];
    sum += static_cast<unsigned char>(byte);
    signed_sum += static_cast<signed char>(byte);
  }
  const auto stored = octal_field(block.substr(kChecksumField, 8));
  return stored && (std::cmp_equal(*stored, sum) || std::cmp_equal(*stored, signed_sum));
}

// Removes the first word from `text` and returns it.
std::string_view take_word(std::string_view& text) {
  const std::string_view word = text.substr(0, text.find(' '));
  text.remove_prefix(std::min(word.size() + 1, text.size()));
  return word;
}

// A source with a look-ahead.
class Input {
 public:
  explicit Input(Source source) : source_(std::move(source)) {}

  // At least `least` bytes unless the input ends first. They stay in place until the next call.
  Result<std::string_view> peek(std::size_t least) {
    if (end_ - start_ < least && !ended_) {
      buffer_.resize(std::max(buffer_.size(), least + kReadBytes));
      std::memmove(buffer_.data(), buffer_.data() + start_, end_ - start_);
      end_ -= std::exchange(start_, 0);
    }
    while (end_ - start_ < least && !ended_) {
      ETCFS_TRY(const std::size_t got, source_(std::span(buffer_).subspan(end_)));
      end_ += got;
      ended_ = got == 0;
    }
    return std::string_view(buffer_.data() + start_, end_ - start_);
  }

  std::string_view take(std::size_t bytes) {
    const std::string_view taken(buffer_.data() + start_, bytes);
    start_ += bytes;
    position_ += bytes;
    return taken;
  }

  std::uint64_t position() const { return position_; }

 private:
  const Source source_;
  std::vector<char> buffer_;
  std::size_t start_ = 0, end_ = 0;
  std::uint64_t position_ = 0;
  bool ended_ = false;
};

// Reads one stream. libarchive gets only the blocks of members, and none before it needs them.
class Parser {
 public:
  Parser(Input& input, StreamVisitor& visitor, Failure& failure)
      : input_(input), visitor_(visitor), failure_(failure) {}

  Result<void> run() {
    for (;;) {
      ETCFS_TRY(const std::string_view block, peek(kTarBlock));
      if (all_zero(block)) return read_end();
      if (!is_header(block))
        return input_.position() == 0 ? failure_.set("this is not a dump or a tar archive")
                                      : malformed("a header is damaged");
      ETCFS_CHECK(block[kTypeField] == 'g' ? read_global_header() : read_member());
    }
  }

 private:
  enum class State { kNew, kMembers, kChecked, kClosed };

  bool is_dump() const { return !header_.snapshot.id.empty(); }
  bool is_incremental() const { return !header_.base.id.empty(); }

  Reason malformed(std::string_view why) {
    return failure_.set(
        fmt::format("the stream is malformed near byte {}: {}", input_.position(), why));
  }

  Result<std::string_view> peek(std::size_t bytes) {
    ETCFS_TRY(const std::string_view available, input_.peek(bytes));
    if (available.size() >= bytes) return available.substr(0, bytes);
    return failure_.set(fmt::format("the stream is truncated: it ends after {} bytes",
                                    input_.position() + available.size()));
  }

  std::string_view consume(std::size_t bytes) {
    const std::string_view taken = input_.take(bytes);
    checksum_.add(taken);
    return taken;
  }

  // The body of the extension header that comes next.
  Result<std::string_view> peek_body() {
    ETCFS_TRY(const std::string_view head, peek(kTarBlock));
    const auto size = octal_field(head.substr(kSizeField, 12));
    if (!size || *size > kMaxExtensionBytes) return malformed("an extended header is too large");
    ETCFS_TRY(const std::string_view all, peek(kTarBlock + padded(*size)));
    return all.substr(kTarBlock, *size);
  }

  Result<void> begin() {
    if (state_ != State::kNew) return {};
    state_ = State::kMembers;
    return visitor_.begin_stream(header_);
  }

  Result<void> read_end() {
    ETCFS_TRY(const std::string_view blocks, peek(2 * kTarBlock));
    if (!all_zero(blocks)) return malformed("a header consists of zeros");
    if (is_dump() && state_ != State::kClosed)
      return failure_.set("the dump is truncated: it ends without its checksum");
    // Otherwise a file whose first blocks were lost would pass as an empty archive.
    if (state_ == State::kNew) return failure_.set("the archive has no members");
    consume(blocks.size());
    return visitor_.end_stream();
  }

  Result<void> read_global_header() {
    ETCFS_TRY(const std::string_view body, peek_body());
    PaxRecords records;
    if (!parse_pax_records(body, records)) return malformed("a global header is damaged");
    const std::string checksum = checksum_.text();
    consume(kTarBlock + padded(body.size()));
    std::vector<std::string_view> notes;
    for (const auto& [keyword, value] : records) {
      if (keyword == "comment" && value.starts_with(kNotePrefix))
        notes.push_back(std::string_view(value).substr(kNotePrefix.size()));
      for (const char* unsupported : {"path", "linkpath", "size", "uid", "gid", "mtime"})
        if (keyword == unsupported)
          return failure_.set("a global header sets '" + keyword + "', which is not supported");
    }
    if (notes.empty()) return {};
    if (state_ == State::kNew) return take_header(notes);
    if (!is_dump() || state_ != State::kMembers) return malformed("a record is out of place");
    for (std::string_view note : notes) {
      const std::string_view word = take_word(note);
      if (word == "end" && notes.size() == 1) {
        if (note != checksum) return failure_.set("the dump is damaged: its checksum differs");
        state_ = State::kChecked;
      } else {
        ETCFS_CHECK(take_change(word, note));
      }
    }
    return {};
  }

  Result<void> take_header(const std::vector<std::string_view>& notes) {
    if (!notes[0].starts_with("dump ")) return malformed("the dump's header is missing");
    if (notes[0] != "dump 1")
      return failure_.set("this program cannot read the format " + in_quotes(notes[0]));
    for (std::string_view note : std::span(notes).subspan(1)) {
      const std::string_view word = take_word(note), first = take_word(note);
      if (word == "snapshot" || word == "base") {
        (word == "base" ? header_.base : header_.snapshot) = {std::string(first),
                                                              std::string(note)};
        continue;
      }
      const auto blocks = parse_number(first), inodes = parse_number(note);
      if ((word != "usage" && word != "limit") || !blocks || !inodes ||
          std::cmp_greater(std::max(*blocks, *inodes), meta::kMaxLimit))
        return malformed("the dump's header is damaged");
      (word == "usage" ? header_.usage : header_.limit) = {static_cast<std::int64_t>(*blocks),
                                                           static_cast<std::int64_t>(*inodes)};
    }
    return is_dump() ? begin() : malformed("the dump's header names no snapshot");
  }

  Result<void> take_change(std::string_view word, std::string_view rest) {
    if (!is_incremental()) return malformed("a full dump has the record " + in_quotes(word));
    if (word == "update") return visitor_.change({.kind = Change::kUpdate});
    if (word == "hold") return visitor_.change({Change::kHold, std::string(rest)});
    if (word == "remove") return visitor_.change({Change::kRemove, std::string(rest)});
    const auto number = parse_number(take_word(rest)), blocks = parse_number(rest);
    if (word == "link" && number)
      return visitor_.change({Change::kLink, std::string(rest), *number});
    if (word == "keep" && number && blocks)
      return visitor_.change({Change::kKeep, {}, *number, *blocks});
    return malformed("the record " + in_quotes(word) + " is damaged");
  }

  // Consumes the headers of the next member, and prepares those that libarchive is to read.
  Result<PaxRecords> read_headers() {
    using std::string_view_literals::operator""sv;
    constexpr std::string_view kExtensions = "xXLKV", kFiles = "01234567DS\0"sv;
    constexpr int kMostHeaders = 6;
    PaxRecords records;
    headers_.clear();
    for (int i = 0; i < kMostHeaders; ++i) {
      ETCFS_TRY(const std::string_view block, peek(kTarBlock));
      if (i > 0 && !is_header(block)) return malformed("a header is damaged");
      const char type = block[kTypeField];
      if (kFiles.find(type) != std::string_view::npos) {
        headers_.insert(0, header_for_libarchive(records)).append(consume(kTarBlock));
        headers_unread_ = true;
        return records;
      }
      if (kExtensions.find(type) == std::string_view::npos)
        return malformed("the member type " + in_quotes({&type, 1}) + " is not supported");
      ETCFS_TRY(const std::string_view body, peek_body());
      if ((type == 'x' || type == 'X') && !parse_pax_records(body, records))
        return malformed("an extended header is damaged");
      const std::string_view whole = consume(kTarBlock + padded(body.size()));
      if (type == 'L' || type == 'K') headers_ += whole;  // GNU tar's long names
    }
    return malformed("a member has too many headers");
  }

  static la_ssize_t on_input(archive* /*archive*/, void* self, const void** data) {
    auto& parser = *static_cast<Parser*>(self);
    if (std::exchange(parser.headers_unread_, false)) {
      *data = parser.headers_.data();
      parser.supplied_ += parser.headers_.size();
      return static_cast<la_ssize_t>(parser.headers_.size());
    }
    if (!parser.peek(kTarBlock)) return -1;
    const std::size_t available = parser.input_.peek(0)->size() / kTarBlock * kTarBlock;
    const std::size_t size = std::clamp<std::uint64_t>(parser.expected_, kTarBlock, available);
    parser.expected_ -= std::min<std::uint64_t>(parser.expected_, size);
    parser.supplied_ += size;
    *data = parser.consume(size).data();
    return static_cast<la_ssize_t>(size);
  }

  Result<archive_entry*> next_entry() {
    if (!archive_) {
      archive_.reset(archive_read_new());
      ETCFS_ASSERT(archive_ != nullptr);
      archive_read_support_format_tar(archive_.get());
      if (archive_read_open(archive_.get(), this, nullptr, on_input, nullptr) != ARCHIVE_OK)
        return malformed(error_of(archive_.get()));
    }
    archive_entry* entry = nullptr;
    expected_ = 0;
    if (archive_read_next_header(archive_.get(), &entry) == ARCHIVE_OK) return entry;
    return malformed(error_of(archive_.get()));
  }

  Result<std::string> path_of(const std::string* record, const char* otherwise) {
    const std::string path = record ? *record : std::string(otherwise ? otherwise : "");
    if (path.empty()) return malformed("a path is empty");
    if (!is_incremental()) return path;
    if (!path.starts_with(kChangesRoot)) return malformed(in_quotes(path) + " is out of place");
    return path.substr(kChangesRoot.size());
  }

  Result<void> read_member() {
    ETCFS_CHECK(begin());
    ETCFS_TRY(const PaxRecords records, read_headers());
    ETCFS_TRY(archive_entry* const entry, next_entry());
    Member member;
    ETCFS_TRY(member.path, path_of(recorded_path(records), archive_entry_pathname(entry)));
    if (const char* target = archive_entry_hardlink(entry)) {
      ETCFS_TRY(member.link_target, path_of(find_record(records, "linkpath"), target));
      if (member.link_target.empty()) return malformed("a hard link has no target");
    } else {
      const auto inode = inode_of(entry, records, is_dump());
      if (!inode) return failure_.set(in_quotes(member.path) + ": " + inode.error());
      member.inode = *inode;
    }
    if (state_ == State::kMembers) {
      ETCFS_CHECK(visitor_.begin_member(member));
      ETCFS_CHECK(read_data(entry, member));
      return visitor_.end_member();
    }
    // The checksum does not cover the member that follows it, which repeats the root.
    if (std::exchange(state_, State::kClosed) != State::kChecked || !S_ISDIR(member.inode.mode))
      return malformed("a member follows the dump's checksum");
    return read_data(entry, member);
  }

  Result<void> read_data(archive_entry* entry, const Member& member) {
    const bool regular = S_ISREG(member.inode.mode);
    std::uint64_t missing = archive_entry_sparse_reset(entry) > 0 ? 0 : member.inode.size;
    la_int64_t offset = 0, length = 0;
    while (regular && archive_entry_sparse_next(entry, &offset, &length) == ARCHIVE_OK)
      missing += static_cast<std::uint64_t>(length);
    expected_ = padded(missing);
    const void* data = nullptr;
    std::size_t size = 0;
    std::uint64_t end = 0;
    int status = ARCHIVE_OK;
    while ((status = archive_read_data_block(archive_.get(), &data, &size, &offset)) ==
           ARCHIVE_OK) {
      if (S_ISDIR(member.inode.mode)) continue;  // GNU tar's list of the entries
      const auto start = static_cast<std::uint64_t>(offset);
      if (start < end || size > missing || start + size > member.inode.size) break;
      end = start + size;
      missing -= size;
      ETCFS_CHECK(visitor_.data(start, {static_cast<const char*>(data), size}));
    }
    if (status < ARCHIVE_OK) return malformed(error_of(archive_.get()));
    if (status != ARCHIVE_EOF || missing > 0 ||
        std::cmp_not_equal(archive_filter_bytes(archive_.get(), 0), supplied_))
      return malformed("the data of " + in_quotes(member.path) + " does not match its header");
    return {};
  }

  Input& input_;
  StreamVisitor& visitor_;
  Failure& failure_;
  State state_ = State::kNew;
  Header header_;
  Checksum checksum_;
  std::string headers_;
  bool headers_unread_ = false;
  std::uint64_t expected_ = 0;  // bytes that libarchive is certain to need next
  std::uint64_t supplied_ = 0;
  Archive archive_{nullptr, archive_read_free};
};

Result<void> read_plain(Input& input, StreamVisitor& visitor, Failure& failure) {
  for (;;) {
    ETCFS_CHECK(Parser(input, visitor, failure).run());
    // tar fills its last record with zeros.
    for (bool padding = true; padding;) {
      ETCFS_TRY(const std::string_view rest, input.peek(1));
      if (rest.empty()) return {};
      const std::size_t zeros = std::min(rest.find_first_not_of('\0'), rest.size());
      input.take(zeros);
      padding = zeros == rest.size();
    }
  }
}

la_ssize_t on_compressed_input(archive* /*archive*/, void* self, const void** data) {
  auto& input = *static_cast<Input*>(self);
  const auto available = input.peek(1);
  if (!available) return -1;
  *data = input.take(available->size()).data();
  return static_cast<la_ssize_t>(available->size());
}

}  // namespace

Result<void> read_streams(const Source& source, StreamVisitor& visitor, Failure& failure) {
  Input input(source);
  ETCFS_TRY(const std::string_view start, input.peek(kTarBlock));
  if (start.empty()) return failure.set("the stream is empty");
  if (start.size() >= kTarBlock && is_header(start)) return read_plain(input, visitor, failure);

  const Archive filter(archive_read_new(), archive_read_free);
  ETCFS_ASSERT(filter != nullptr);
  archive_read_support_format_raw(filter.get());
  archive_read_support_filter_bzip2(filter.get());
  archive_read_support_filter_xz(filter.get());
  archive_read_support_filter_zstd(filter.get());
  // libarchive's own gzip filter does not verify the CRC.
  archive_read_support_filter_program_signature(filter.get(), "gzip -dc", "\x1f\x8b\x08", 3);
  const auto damaged = [&] {
    return failure.set("the compressed stream is truncated or damaged: " + error_of(filter.get()));
  };
  archive_entry* entry = nullptr;
  if (archive_read_open(filter.get(), &input, nullptr, on_compressed_input, nullptr) !=
          ARCHIVE_OK ||
      archive_read_next_header(filter.get(), &entry) != ARCHIVE_OK)
    return damaged();
  Input plain([&](std::span<char> buffer) -> Result<std::size_t> {
    const la_ssize_t got = archive_read_data(filter.get(), buffer.data(), buffer.size());
    if (got < 0) return damaged();
    return static_cast<std::size_t>(got);
  });
  ETCFS_TRY(const std::string_view first, plain.peek(kTarBlock));
  if (first.size() < kTarBlock)
    return failure.set("this is not a dump or a tar archive, or it is truncated");
  return read_plain(plain, visitor, failure);
}

}  // namespace etcfs::ctl::dump
