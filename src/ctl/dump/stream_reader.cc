#include <archive.h>
#include <archive_entry.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <charconv>

#include "base/text.h"
#include "ctl/dump/attributes.h"
#include "ctl/dump/checksum.h"
#include "ctl/dump/stream.h"
#include "ctl/dump/stream_input.h"

namespace etcfs::ctl::dump {
namespace {

using Archive = std::unique_ptr<archive, decltype(&archive_read_free)>;

constexpr std::size_t kMaxExtensionBytes = kMiB;  // libarchive's limit
constexpr std::size_t kMagicField = 257, kSparseFields = 386;
constexpr std::size_t kTarRecordBytes = 20 * kTarBlock;  // tar pads an archive to this size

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

// The headers that apply to the next member.
struct Extensions {
  PaxRecords long_names;  // GNU tar's, as `path` and `linkpath`
  PaxRecords records;
};

// Reads one stream. libarchive gets only the blocks of members, and none before it needs them.
class Parser {
 public:
  Parser(Input& input, StreamVisitor& visitor, Warnings& warnings)
      : input_(input), visitor_(visitor), warnings_(warnings) {}

  Result<void> run() {
    for (;;) {
      ETCFS_TRY(const std::string_view next, input_.peek(kTarBlock));
      if (all_zero(next.substr(0, kTarBlock))) return is_dump() ? end_dump() : end_archive();
      ETCFS_TRY(const std::string_view block, peek(kTarBlock));
      if (!is_header(block)) return refuse_block(block);
      const char type = block[kTypeField];
      if (type == 'g')
        ETCFS_CHECK(read_global_header());
      else if (std::string_view("xXLKV").find(type) != std::string_view::npos)
        ETCFS_CHECK(read_extension(type));
      else
        ETCFS_CHECK(read_member(type));
    }
  }

 private:
  enum class State { kNew, kMembers, kChecked, kClosed };

  bool is_dump() const { return !header_.snapshot.id.empty(); }
  bool is_incremental() const { return !header_.base.id.empty(); }

  Err malformed(std::string_view why) {
    if (!supply_) return supply_.failure();  // the cause of what libarchive reports
    return invalid(fmt::format("the stream is malformed near byte {}: {}", input_.position(), why));
  }

  Result<std::string_view> peek(std::size_t bytes) {
    ETCFS_TRY(const std::string_view available, input_.peek(bytes));
    if (available.size() >= bytes) return available.substr(0, bytes);
    return invalid(fmt::format("the stream is truncated: it ends after {} bytes",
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

  Result<void> end_dump() {
    ETCFS_TRY(const std::string_view blocks, peek(2 * kTarBlock));
    if (!all_zero(blocks)) return malformed("a header consists of zeros");
    if (state_ != State::kClosed)
      return invalid("the dump is truncated: it ends without its checksum");
    consume(blocks.size());
    return visitor_.end_stream();
  }

  // For a block that is no header.
  Result<void> refuse_block(std::string_view block) {
    if (block.starts_with(kFailureMark))
      return invalid("the dump is incomplete, because the command that wrote it has failed");
    if (input_.position() == 0) return invalid("this is not a dump or a tar archive");
    return malformed("a header is damaged");
  }

  // As for GNU tar, an archive ends at its first zero block, or with the input.
  Result<void> end_archive() {
    const std::uint64_t end = input_.position();
    ETCFS_TRY(const bool more, input_.skip_zeros());
    const std::uint64_t zeros = input_.position() - end;
    if (state_ == State::kNew) {
      // Otherwise a file whose blocks were lost would pass as an empty archive.
      const bool announces_member = !next_.records.empty() || !next_.long_names.empty();
      if (more || announces_member || zeros < 2 * kTarBlock ||
          (end == 0 && zeros != 2 * kTarBlock && zeros != kTarRecordBytes))
        return invalid("this is not a dump or a tar archive, or it is truncated or damaged");
      warnings_.about_archive("the archive has no members");
      ETCFS_CHECK(begin());
    } else if (more && zeros < kTarBlock) {
      return malformed("a header is damaged");
    } else if (more) {
      ETCFS_CHECK(input_.skip_to_end());
      warnings_.about_archive(
          fmt::format("the archive ends at byte {}; the last {} bytes of the input were ignored",
                      end, input_.position() - end - zeros));
    } else if (zeros < 2 * kTarBlock) {
      warnings_.about_archive("the archive has no end marker, so it may be truncated");
    }
    return visitor_.end_stream();
  }

  Result<void> read_global_header() {
    ETCFS_TRY(const std::string_view body, peek_body());
    PaxRecords records;
    if (!parse_pax_records(body, records)) return malformed("a global header is damaged");
    const std::string checksum = checksum_.text();
    consume(kTarBlock + padded(body.size()));
    std::vector<std::string_view> notes;
    constexpr std::array kDefaults{"path", "linkpath", "size", "uid", "gid", "mtime", "atime"};
    defaults_.clear();  // as GNU tar does
    for (const auto& [keyword, value] : records)
      if (keyword == "comment" && value.starts_with(kNotePrefix))
        notes.push_back(std::string_view(value).substr(kNotePrefix.size()));
    for (const char* keyword : kDefaults)
      if (const std::string* value = find_record(records, keyword); value && !value->empty())
        defaults_.emplace_back(keyword, *value);
    if (notes.empty()) return {};
    if (state_ == State::kNew) return take_header(notes);
    if (!is_dump() || state_ != State::kMembers) return malformed("a record is out of place");
    for (std::string_view note : notes) {
      const std::string_view word = take_until(note, ' ');
      if (word == "end" && notes.size() == 1) {
        if (note != checksum) return invalid("the dump is damaged: its checksum differs");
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
      return invalid("this program cannot read the format " + in_quotes(notes[0]));
    for (std::string_view note : std::span(notes).subspan(1)) {
      const std::string_view word = take_until(note, ' '), first = take_until(note, ' ');
      if (word == "snapshot" || word == "base") {
        SnapshotName& name = word == "base" ? header_.base : header_.snapshot;
        name = {std::string(first), std::string(note)};
        continue;
      }
      const auto blocks = parse_number(first), inodes = parse_number(note);
      if ((word != "usage" && word != "limit") || !blocks || !inodes ||
          std::cmp_greater(std::max(*blocks, *inodes), meta::kMaxLimit))
        return malformed("the dump's header is damaged");
      meta::Amount& amount = word == "usage" ? header_.usage : header_.limit;
      amount = {static_cast<std::int64_t>(*blocks), static_cast<std::int64_t>(*inodes)};
    }
    return is_dump() ? begin() : malformed("the dump's header names no snapshot");
  }

  Result<void> take_change(std::string_view word, std::string_view rest) {
    if (!is_incremental()) return malformed("a full dump has the record " + in_quotes(word));
    if (word == "update") return visitor_.change({.kind = Change::kUpdate});
    if (word == "hold") return visitor_.change({Change::kHold, std::string(rest)});
    if (word == "remove") return visitor_.change({Change::kRemove, std::string(rest)});
    const auto number = parse_number(take_until(rest, ' ')), blocks = parse_number(rest);
    if (word == "link" && number)
      return visitor_.change({Change::kLink, std::string(rest), *number});
    if (word == "keep" && number && blocks)
      return visitor_.change({Change::kKeep, {}, *number, *blocks});
    return malformed("the record " + in_quotes(word) + " is damaged");
  }

  // A later header replaces an earlier one of its kind. A volume label is ignored.
  Result<void> read_extension(char type) {
    ETCFS_TRY(const std::string_view body, peek_body());
    if (type == 'L' || type == 'K') {
      const char* keyword = type == 'L' ? "path" : "linkpath";
      std::erase_if(next_.long_names, [&](const auto& record) { return record.first == keyword; });
      next_.long_names.emplace_back(keyword, body.substr(0, body.find('\0')));
    } else if (type != 'V') {
      next_.records.clear();
      if (!parse_pax_records(body, next_.records))
        return malformed("an extended header is damaged");
    }
    consume(kTarBlock + padded(body.size()));
    return {};
  }

  // Consumes the member's header, and prepares those that libarchive is to read.
  PaxRecords take_headers(char type) {
    PaxRecords records = std::exchange(next_.long_names, {});
    records.insert(records.end(), defaults_.begin(), defaults_.end());
    std::ranges::move(next_.records, std::back_inserter(records));
    next_.records.clear();
    std::string block(consume(kTarBlock));
    block[kTypeField] = type;
    // Some programs store the file's size in a hard link, although no data follows.
    if (type == '1') block.replace(kSizeField, 11, 11, '0')[kSizeField + 11] = '\0';
    // libarchive would read the sparse fields of any GNU header, whatever they are used for.
    if (type != 'S' && block.substr(kMagicField, 7) == "ustar  ")
      block.replace(kSparseFields, kTarBlock, kTarBlock - kSparseFields, '\0');
    set_checksum(block);
    headers_ = header_for_libarchive(records) + block;
    headers_unread_ = true;
    return records;
  }

  static la_ssize_t on_input(archive* /*archive*/, void* self, const void** data) {
    auto& parser = *static_cast<Parser*>(self);
    if (std::exchange(parser.headers_unread_, false)) {
      *data = parser.headers_.data();
      parser.supplied_ += parser.headers_.size();
      return static_cast<la_ssize_t>(parser.headers_.size());
    }
    if (const auto block = parser.peek(kTarBlock); !block) {
      parser.supply_ = block.failure();
      return -1;
    }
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
    std::string path = record && !record->empty() ? *record : otherwise ? otherwise : "";
    if (const std::size_t nul = path.find('\0'); nul != std::string::npos) {
      path.resize(nul);
      warnings_.about_member(path, "the path was cut at a NUL byte");
    }
    if (!is_incremental()) return path;
    if (!path.starts_with(kChangesRoot)) return malformed(in_quotes(path) + " is out of place");
    return path.substr(kChangesRoot.size());
  }

  Result<void> read_member(char type) {
    using std::string_view_literals::operator""sv;
    if (type == 'M') return invalid("this is a later part of a multi-volume archive");
    ETCFS_CHECK(begin());
    const bool known = "01234567DS\0"sv.find(type) != std::string_view::npos;
    const PaxRecords records = take_headers(known ? type : '0');
    ETCFS_TRY(archive_entry* const entry, next_entry());
    Member member;
    ETCFS_TRY(member.path, path_of(recorded_path(records), archive_entry_pathname(entry)));
    if (!known)
      warnings_.about_member(
          member.path, "the unknown type " + in_quotes({&type, 1}) + " became a regular file");
    if (const char* target = archive_entry_hardlink(entry)) {
      ETCFS_TRY(member.link_target, path_of(find_record(records, "linkpath"), target));
      if (member.link_target.empty()) return malformed("a hard link has no target");
    } else {
      std::vector<std::string> changes;
      auto inode = inode_of(entry, records, is_dump(), changes);
      if (!inode) return inode.failure().context(in_quotes(member.path));
      member.inode = std::move(*inode);
      for (std::string& text : changes) warnings_.about_member(member.path, std::move(text));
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
    // If one run covers the whole file, libarchive frees it here and leaves its cursor dangling.
    const bool sparse = S_ISREG(member.inode.mode) && archive_entry_sparse_reset(entry) > 0;
    std::uint64_t missing = sparse ? 0 : member.inode.size;
    la_int64_t offset = 0, length = 0;
    while (sparse && archive_entry_sparse_next(entry, &offset, &length) == ARCHIVE_OK)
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
  Warnings& warnings_;
  State state_ = State::kNew;
  Header header_;
  Checksum checksum_;
  PaxRecords defaults_;  // from the latest global header
  Extensions next_;
  std::string headers_;
  bool headers_unread_ = false;
  std::uint64_t expected_ = 0;  // bytes that libarchive is certain to need next
  std::uint64_t supplied_ = 0;
  Result<void> supply_;  // why on_input() has failed
  Archive archive_{nullptr, archive_read_free};
};

Result<void> read_plain(Input& input, StreamVisitor& visitor, Warnings& warnings) {
  for (bool more = true; more;) {
    ETCFS_CHECK(Parser(input, visitor, warnings).run());
    ETCFS_TRY(more, input.skip_zeros());  // a tape or dd may have padded the dump
  }
  return {};
}

}  // namespace

Result<void> read_streams(const Source& source, StreamVisitor& visitor, Warnings& warnings) {
  Input input(source);
  ETCFS_TRY(const std::string_view start, input.peek(kTarBlock));
  if (start.empty()) return invalid("the stream is empty");
  if (start.size() >= kTarBlock && is_header(start)) return read_plain(input, visitor, warnings);

  ETCFS_TRY(Source plain_source, decompressed(input));
  Input plain(std::move(plain_source));
  ETCFS_TRY(const std::string_view first, plain.peek(kTarBlock));
  if (first.size() < kTarBlock)
    return invalid("this is not a dump or a tar archive, or it is truncated");
  return read_plain(plain, visitor, warnings);
}

}  // namespace etcfs::ctl::dump
