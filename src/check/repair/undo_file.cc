// The file is text. The first line is "etcfs-undo-1 DIGEST". Each further line has a key, its old
// value, its new value and a checksum, separated by tabs. A value is "-" if absent, and otherwise
// "=" followed by its bytes as check::printable() writes them.
#include "check/repair/undo_file.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <charconv>
#include <cstring>
#include <fstream>
#include <sstream>

#include "block/identity.h"
#include "meta/schema/repair_mark.h"

namespace etcfs::repair {
namespace {

constexpr std::string_view kMagic = "etcfs-undo-1 ";

std::uint64_t hash(std::string_view bytes) {
  std::uint64_t out = 0;
  for (const unsigned char byte : block::sha256(bytes).substr(0, 8)) out = out << 8 | byte;
  return out;
}
std::uint64_t hash(const std::string& key, const Value& value) {
  return value ? hash(key + '\0' + *value) : 0;
}

std::uint64_t from_hex(std::string_view digits) {
  std::uint64_t number = 0;
  (void)std::from_chars(digits.data(), digits.data() + digits.size(), number, 16);
  return number;
}

std::string header(std::uint64_t digest) { return fmt::format("{}{:016x}\n", kMagic, digest); }

std::string to_line(const UndoRecord& record) {
  std::string line;
  for (const Value& field : {Value(record.key), record.before, record.after})
    line += (field ? '=' + check::printable(*field) : "-") + '\t';
  return fmt::format("{}{:016x}\n", line, hash(line));
}

Value read_field(std::istream& in) {
  std::string text, bytes;
  if (!std::getline(in, text, '\t') || !text.starts_with('=')) return std::nullopt;
  for (std::size_t i = 1; i < text.size();) {
    const bool escaped = text[i] == '\\' && i + 4 <= text.size();
    bytes += escaped ? static_cast<char>(from_hex(text.substr(i + 2, 2))) : text[i];
    i += escaped ? 4 : 1;
  }
  return bytes;
}

bool sync_directory_of(const std::string& path) {
  const std::string directory = path.substr(0, path.rfind('/') + 1) + '.';
  const int fd = ::open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  if (fd < 0) return false;
  const bool synced = ::fsync(fd) == 0;
  ::close(fd);
  return synced;
}

}  // namespace

UndoFile::~UndoFile() {
  if (fd_ >= 0) ::close(fd_);
}

Err UndoFile::fail(const std::string& why) const {
  return {Reason::kIo, fmt::format("undo file {}: {}", path_, why)};
}

// A crash can tear the end of the file. Those changes were never sent, so the end is ignored. If an
// earlier line is damaged, matches() fails.
Result<void> UndoFile::load() {
  struct stat status {};
  if (::stat(path_.c_str(), &status) != 0)
    return errno == ENOENT ? Result<void>() : fail(std::strerror(errno));
  if (!S_ISREG(status.st_mode)) return fail("not a regular file");
  if (status.st_size == 0) return {};
  std::ifstream file(path_, std::ios::binary);
  if (!file) return fail(std::strerror(errno));
  std::string line(header(0).size(), '\0');
  file.read(line.data(), std::ssize(line));
  const std::uint64_t digest = from_hex(line.substr(kMagic.size()));
  if (line != header(digest)) return fail("the file exists and was not written by etcfsctl fsck");
  original_digest_ = digest;
  for (valid_bytes_ = line.size(); std::getline(file, line) && !file.eof();) {
    std::istringstream fields(line);
    UndoRecord record{read_field(fields).value_or(""), read_field(fields), read_field(fields)};
    if (to_line(record) != line + '\n') break;
    valid_bytes_ += line.size() + 1;
    if (record.key != kFirstBlockKey) current_[record.key];
    records_.push_back(std::move(record));
  }
  return file.bad() ? fail(std::strerror(errno)) : Result<void>();
}

bool UndoFile::covers(const std::string& key) const {
  if (!key.starts_with(keys_.prefix())) return key == kFirstBlockKey;
  const std::string_view rest = std::string_view(key).substr(keys_.prefix().size());
  for (const char* kind : {"epoch", "beat", "live", "fence", "host", "forgotten", "ballast"})
    if (rest.substr(0, rest.find('/')) == kind) return false;
  return key != meta::repair_key(keys_);
}

void UndoFile::observe(const meta::KeyValue& kv, bool first) {
  if (first) {
    digest_ = 0;
    for (auto& [key, value] : current_) value.reset();
  }
  if (const auto it = current_.find(kv.key); it != current_.end())
    it->second = kv.value;
  else if (covers(kv.key))
    digest_ += hash(kv.key, kv.value);
}

bool UndoFile::matches() const {
  std::uint64_t undone = digest_;
  std::set<std::string_view> seen, explained;
  for (const auto& [key, before, after] : records_) {
    if (key == kFirstBlockKey) continue;
    if (!covers(key)) return false;
    if (seen.insert(key).second) undone += hash(key, before);
    if (current_.at(key) == before || current_.at(key) == after) explained.insert(key);
  }
  return original_digest_ == undone && explained == seen;
}

Result<void> UndoFile::open_for_append() {
  // The records hold file names and extended attributes.
  fd_ = ::open(path_.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_NOFOLLOW | O_CLOEXEC, 0600);
  if (fd_ < 0 || ::ftruncate(fd_, static_cast<off_t>(valid_bytes_)) != 0 ||
      !sync_directory_of(path_))
    return fail(std::strerror(errno));
  return {};
}

Result<void> UndoFile::append(const std::vector<UndoRecord>& records) {
  if (fd_ < 0) ETCFS_CHECK(open_for_append());
  std::string text = started() ? "" : header(original_digest_.emplace(digest_));
  for (const UndoRecord& record : records)
    if (covers(record.key)) text += to_line(record);
  for (std::string_view rest = text; !rest.empty();) {
    const ssize_t written = ::write(fd_, rest.data(), rest.size());
    if (written < 0) return fail(std::strerror(errno));
    rest.remove_prefix(static_cast<std::size_t>(written));
  }
  return ::fdatasync(fd_) == 0 ? Result<void>() : fail(std::strerror(errno));
}

}  // namespace etcfs::repair
