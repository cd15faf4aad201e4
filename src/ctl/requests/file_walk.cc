#include "ctl/requests/file_walk.h"

#include <cerrno>
#include <filesystem>
#include <vector>

#include "base/text.h"

namespace etcfs::ctl {

Result<void> for_each_file(const std::string& path, const FileVisitor& visit) {
  struct stat top {};
  if (::lstat(path.c_str(), &top) != 0) return system_failure(escape_controls(path));
  std::vector<std::string> directories;
  const auto take = [&](const std::string& name, const struct stat& status) -> Result<void> {
    if (status.st_dev != top.st_dev) return {};
    if (S_ISDIR(status.st_mode)) directories.push_back(name);
    return S_ISREG(status.st_mode) && status.st_size > 0 ? visit(name, status) : Result<void>();
  };
  ETCFS_CHECK(take(path, top));
  while (!directories.empty()) {
    namespace fs = std::filesystem;
    const std::string directory = std::move(directories.back());
    directories.pop_back();
    std::error_code error;
    fs::directory_iterator entry(directory, fs::directory_options::skip_permission_denied, error);
    for (; !error && entry != fs::directory_iterator(); entry.increment(error)) {
      struct stat status {};
      if (::lstat(entry->path().c_str(), &status) == 0) ETCFS_CHECK(take(entry->path(), status));
    }
    if (error && error.value() != ENOENT && error.value() != ESTALE)
      return invalid(escape_controls(directory) + ": " + error.message());
  }
  return {};
}

}  // namespace etcfs::ctl
