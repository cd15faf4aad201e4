#include <archive.h>
#include <archive_entry.h>
#include <sys/mman.h>

#include "base/resources.h"
#include "ctl/dump/attributes.h"
#include "ctl/dump/checksum.h"
#include "ctl/dump/stream.h"

namespace etcfs::ctl::dump {
namespace {

constexpr std::size_t kOutputBytes = kMiB, kNoteBytes = 128 * kKiB;

// libarchive wants to be given the bytes of a hole, but does not read them.
std::span<const char> zeros() {
  static const std::size_t bytes = std::min(kGiB, address_space_limit() / 16);
  static const void* const mapping =
      ::mmap(nullptr, bytes, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
  if (mapping == MAP_FAILED) out_of_resources("map memory", errno);
  return {static_cast<const char*>(mapping), bytes};
}

}  // namespace

class StreamWriter::Impl {
 public:
  explicit Impl(Sink sink)
      : sink_(std::move(sink)),
        entry_(archive_entry_new(), archive_entry_free),
        archive_(archive_write_new(), archive_write_free) {
    ETCFS_ASSERT(archive_ && entry_);
  }
  // When libarchive is freed, it fills the current member with zeros and writes its own end.
  ~Impl() { closed_ = true; }

  Result<void> begin(const Header& header) {
    archive_write_set_format_pax(archive_.get());
    // GNU tar would warn about the second form of each extended attribute.
    archive_write_set_format_option(archive_.get(), "pax", "xattrheader", "SCHILY");
    archive_write_set_bytes_per_block(archive_.get(), 0);
    ETCFS_CHECK(check(archive_write_open(archive_.get(), this, nullptr, on_output, nullptr)));
    root_path_ = header.base.id.empty() ? "./" : kChangesRoot;
    note("dump 1");
    note(fmt::format("snapshot {} {}", header.snapshot.id, header.snapshot.name));
    if (!header.base.id.empty()) note(fmt::format("base {} {}", header.base.id, header.base.name));
    note(fmt::format("usage {} {}", header.usage.blocks, header.usage.inodes));
    note(fmt::format("limit {} {}", header.limit.blocks, header.limit.inodes));
    return flush_notes();
  }

  Result<void> add(const Change& change) {
    switch (change.kind) {
      case Change::kHold:
        note("hold " + change.path);
        break;
      case Change::kRemove:
        note("remove " + change.path);
        break;
      case Change::kLink:
        note(fmt::format("link {} {}", change.number, change.path));
        break;
      case Change::kKeep:
        note(fmt::format("keep {} {}", change.number, change.blocks));
        break;
      case Change::kUpdate:
        note("update");
        break;
    }
    return notes_.size() < kNoteBytes ? Result<void>() : flush_notes();
  }

  Result<void> add(const Member& member) {
    if (member.path.empty()) root_ = member.inode;
    ETCFS_CHECK(flush_notes());
    return write_header(member);
  }

  Result<void> add_data(std::uint64_t offset, std::string_view bytes) {
    ETCFS_ASSERT(offset >= position_ && bytes.size() <= missing_);
    while (position_ < offset)
      ETCFS_CHECK(write_data(zeros().data(), std::min(offset - position_, zeros().size())));
    ETCFS_CHECK(write_data(bytes.data(), bytes.size()));
    missing_ -= bytes.size();
    return missing_ > 0 ? Result<void>() : check(archive_write_finish_entry(archive_.get()));
  }

  Result<void> finish() {
    ETCFS_CHECK(flush_notes());
    note("end " + checksum_.text());
    ETCFS_CHECK(flush_notes());
    // Some readers require a member after a global header.
    ETCFS_CHECK(write_header({.inode = root_}));
    ETCFS_CHECK(output(std::string(2 * kTarBlock, '\0')));
    return flush();
  }

  void abandon() {
    std::string block(kFailureMark);
    block.resize(kTarBlock, '!');
    if (missing_ == 0) buffer_ += block;
    if (!root_path_.empty()) (void)flush();
  }

 private:
  static la_ssize_t on_output(archive* /*archive*/, void* self, const void* data,
                              std::size_t size) {
    auto& writer = *static_cast<Impl*>(self);
    if (writer.closed_) return writer.missing_ > 0 ? -1 : static_cast<la_ssize_t>(size);
    const std::string_view bytes(static_cast<const char*>(data), size);
    if (writer.headers_)
      *writer.headers_ += bytes;
    else
      (void)writer.output(bytes);  // check() returns the error
    return static_cast<la_ssize_t>(size);
  }

  // A warning only says that a name is not ASCII, and has been written as it is.
  Result<void> check(la_ssize_t status) {
    ETCFS_CHECK(written_);
    if (status >= ARCHIVE_WARN) return {};
    const char* why = archive_error_string(archive_.get());
    return invalid(fmt::format("cannot encode the dump: {}", why ? why : "unknown error"));
  }

  Result<void> write_header(const Member& member) {
    ETCFS_ASSERT(missing_ == 0);
    archive_entry* entry = archive_entry_clear(entry_.get());
    const std::string path = root_path_ + member.path;
    archive_entry_copy_pathname(entry, path.c_str());
    describe(member.inode, entry);
    if (!member.link_target.empty())
      archive_entry_copy_hardlink(entry, (root_path_ + member.link_target).c_str());
    position_ = 0;
    for (const ByteRange range : member.data) {
      archive_entry_sparse_add_entry(entry, static_cast<la_int64_t>(range.offset),
                                     static_cast<la_int64_t>(range.length));
      missing_ += range.length;
    }
    if (missing_ == 0 && member.inode.size > 0)
      archive_entry_sparse_add_entry(entry, static_cast<la_int64_t>(member.inode.size), 0);
    headers_.emplace();
    const int status = archive_write_header(archive_.get(), entry);
    const std::string headers = *std::exchange(headers_, std::nullopt);
    ETCFS_CHECK(check(status));
    if (headers.size() > kTarBlock) {
      const auto body = std::string_view(headers).substr(
          kTarBlock, std::strtoul(&headers[kSizeField], nullptr, 8));
      ETCFS_CHECK(output(extended_header('x', corrected_records(body, path, member.inode))));
    }
    ETCFS_CHECK(output(std::string_view(headers).substr(headers.size() - kTarBlock)));
    // The first write emits the sparse map.
    return missing_ > 0 ? Result<void>() : add_data(0, "");
  }

  Result<void> write_data(const void* data, std::size_t size) {
    const la_ssize_t taken = archive_write_data(archive_.get(), data, size);
    position_ += size;
    return check(taken == static_cast<la_ssize_t>(size) ? ARCHIVE_OK : ARCHIVE_FATAL);
  }

  void note(const std::string& text) {
    notes_ += pax_record("comment", std::string(kNotePrefix) + text);
  }

  Result<void> flush_notes() {
    ETCFS_ASSERT(missing_ == 0);
    return notes_.empty() ? Result<void>()
                          : output(extended_header('g', std::exchange(notes_, {})));
  }

  Result<void> output(std::string_view bytes) {
    checksum_.add(bytes);
    buffer_ += bytes;
    return buffer_.size() < kOutputBytes ? written_ : flush();
  }

  Result<void> flush() {
    if (written_) written_ = sink_(buffer_);
    buffer_.clear();
    return written_;
  }

  const Sink sink_;
  Checksum checksum_;
  std::string root_path_, notes_, buffer_;
  std::optional<std::string> headers_;  // while libarchive writes those of a member
  meta::Inode root_;
  std::uint64_t position_ = 0, missing_ = 0;  // in the current member's data
  Result<void> written_;
  bool closed_ = false;
  const std::unique_ptr<archive_entry, decltype(&archive_entry_free)> entry_;
  const std::unique_ptr<archive, decltype(&archive_write_free)> archive_;
};

StreamWriter::StreamWriter(Sink sink) : impl_(std::make_unique<Impl>(std::move(sink))) {}
StreamWriter::~StreamWriter() = default;

Result<void> StreamWriter::begin(const Header& header) { return impl_->begin(header); }
Result<void> StreamWriter::add(const Change& change) { return impl_->add(change); }
Result<void> StreamWriter::add(const Member& member) { return impl_->add(member); }
Result<void> StreamWriter::add_data(std::uint64_t offset, std::string_view bytes) {
  return impl_->add_data(offset, bytes);
}
Result<void> StreamWriter::finish() { return impl_->finish(); }
void StreamWriter::abandon() { impl_->abandon(); }

}  // namespace etcfs::ctl::dump
