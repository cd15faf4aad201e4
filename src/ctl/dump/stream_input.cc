#include "ctl/dump/stream_input.h"

#include <archive.h>

#include <algorithm>
#include <cstring>

namespace etcfs::ctl::dump {
namespace {

la_ssize_t on_compressed_input(archive* /*archive*/, void* self, const void** data) {
  auto& input = *static_cast<Input*>(self);
  const auto available = input.peek(1);
  if (!available) return -1;
  *data = input.take(available->size()).data();
  return static_cast<la_ssize_t>(available->size());
}

Err decompression_failure(archive* filter, const Input& input) {
  if (!input.status()) return input.status().failure();
  const char* cause = archive_error_string(filter);
  const std::string why = cause ? cause : "unknown error";
  if (archive_errno(filter) == ENOMEM || why.find("unable to run") != std::string::npos)
    return invalid("cannot decompress the stream: " + why);
  return invalid("the compressed stream is truncated or damaged: " + why);
}

}  // namespace

Result<std::string_view> Input::peek(std::size_t least) {
  constexpr std::size_t kReadBytes = 256 * kKiB;
  if (end_ - start_ < least && !ended_) {
    buffer_.resize(std::max(buffer_.size(), least + kReadBytes));
    std::memmove(buffer_.data(), buffer_.data() + start_, end_ - start_);
    end_ -= std::exchange(start_, 0);
  }
  while (end_ - start_ < least && !ended_) {
    const Result<std::size_t> got = source_(std::span(buffer_).subspan(end_));
    if (!got) status_ = got.failure();
    ETCFS_CHECK(status_);
    end_ += *got;
    ended_ = *got == 0;
  }
  return std::string_view(buffer_.data() + start_, end_ - start_);
}

std::string_view Input::take(std::size_t bytes) {
  const std::string_view taken(buffer_.data() + start_, bytes);
  start_ += bytes;
  position_ += bytes;
  return taken;
}

Result<bool> Input::skip_zeros() {
  for (;;) {
    ETCFS_TRY(const std::string_view rest, peek(1));
    if (rest.empty()) return false;
    if (take(std::min(rest.find_first_not_of('\0'), rest.size())).size() < rest.size()) return true;
  }
}

Result<void> Input::skip_to_end() {
  for (;;) {
    ETCFS_TRY(const std::string_view rest, peek(1));
    if (take(rest.size()).empty()) return {};
  }
}

Result<Source> decompressed(Input& input) {
  const std::shared_ptr<archive> filter(archive_read_new(), archive_read_free);
  ETCFS_ASSERT(filter != nullptr);
  archive_read_support_format_raw(filter.get());
  for (const auto support : {archive_read_support_filter_bzip2, archive_read_support_filter_xz,
                             archive_read_support_filter_zstd, archive_read_support_filter_lzma,
                             archive_read_support_filter_lzip, archive_read_support_filter_lzop,
                             archive_read_support_filter_lz4, archive_read_support_filter_compress})
    support(filter.get());
  // libarchive's own gzip filter does not verify the CRC.
  archive_read_support_filter_program_signature(filter.get(), "gzip -dc", "\x1f\x8b\x08", 3);
  archive_entry* entry = nullptr;
  if (archive_read_open(filter.get(), &input, nullptr, on_compressed_input, nullptr) !=
          ARCHIVE_OK ||
      archive_read_next_header(filter.get(), &entry) != ARCHIVE_OK)
    return decompression_failure(filter.get(), input);
  return Source([filter, &input](std::span<char> buffer) -> Result<std::size_t> {
    const la_ssize_t got = archive_read_data(filter.get(), buffer.data(), buffer.size());
    if (got < 0) return decompression_failure(filter.get(), input);
    return static_cast<std::size_t>(got);
  });
}

}  // namespace etcfs::ctl::dump
