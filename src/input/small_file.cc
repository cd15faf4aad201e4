#include "input/small_file.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <memory>
#include <string_view>

#include "base/text.h"
#include "base/write_all.h"

namespace etcfs::input {
namespace {

// Reads up to the byte `last` (EOF: to the end), which is left out.
Result<std::string> read_until(const std::string& path, int last) {
  const std::unique_ptr<std::FILE, int (*)(std::FILE*)> file(std::fopen(path.c_str(), "re"),
                                                             &std::fclose);
  if (!file) return system_failure(path);
  std::string text;
  for (int c = std::getc(file.get()); c != EOF && c != last; c = std::getc(file.get())) {
    if (text.size() == kMaxSmallFileBytes)
      return invalid(path + ": the file is too large (the limit is 1 MiB)");
    text += static_cast<char>(c);
  }
  if (std::ferror(file.get()) != 0) return system_failure(path);
  if (text.starts_with("\xff\xfe") || text.starts_with("\xfe\xff"))
    return invalid(path + ": the file is encoded as UTF-16 or UTF-32; save it as UTF-8");
  return text;
}

std::string_view without_bom(std::string_view text) {
  constexpr std::string_view kBom = "\xef\xbb\xbf";
  return text.starts_with(kBom) ? text.substr(kBom.size()) : text;
}

bool sync_directory(const std::filesystem::path& path) {
  const int fd = ::open(path.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  const bool synced = fd >= 0 && (::fsync(fd) == 0 || errno == EINVAL);
  if (fd >= 0) ::close(fd);
  return synced;
}

bool make_directories(const std::filesystem::path& path) {
  if (::access(path.c_str(), F_OK) == 0) return true;
  if (errno != ENOENT || !make_directories(path.parent_path())) return false;
  if (::mkdir(path.c_str(), 0755) != 0) return errno == EEXIST;
  return ::chmod(path.c_str(), 0755) == 0 && sync_directory(path.parent_path());
}

}  // namespace

Result<std::string> read_small_file(const std::string& path) {
  ETCFS_TRY(const std::string text, read_until(path, EOF));
  return std::string(without_bom(text));
}

Result<std::vector<std::string>> read_passwords(const std::string& path) {
  ETCFS_TRY(const auto line, read_until(path, '\n'));
  std::string_view clean = without_bom(line);
  while (clean.ends_with('\r')) clean.remove_suffix(1);
  if (clean.empty()) return invalid(path + ": the first line is empty; it must hold the password");
  std::vector<std::string> passwords;
  for (const std::string_view form : {clean, std::string_view(line), trimmed(clean)})
    if (!form.empty() && std::find(passwords.begin(), passwords.end(), form) == passwords.end())
      passwords.emplace_back(form);
  return passwords;
}

Result<void> write_small_file(const std::string& path, std::string_view text, mode_t mode,
                              std::optional<gid_t> group) {
  std::error_code error;
  const std::filesystem::path directory = std::filesystem::absolute(path, error).parent_path();
  if (error) return invalid(path + ": " + error.message());
  std::string temporary = directory / ".etcfs-XXXXXX";
  const int fd = make_directories(directory) ? ::mkostemp(temporary.data(), O_CLOEXEC) : -1;
  if (fd < 0) return system_failure(path);
  const bool written = (!group || ::fchown(fd, ::geteuid(), *group) == 0) &&
                       ::fchmod(fd, mode) == 0 && write_all(fd, text) && ::fsync(fd) == 0 &&
                       ::rename(temporary.c_str(), path.c_str()) == 0;
  const Result<void> result =
      written && sync_directory(directory) ? Result<void>() : system_failure(path);
  ::close(fd);
  if (!written) ::unlink(temporary.c_str());
  return result;
}

}  // namespace etcfs::input
