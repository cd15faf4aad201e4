// The system calls of VolumeBed's users, as sequences of Filesystem requests. All of them block,
// and run in a fiber of the node.
#pragma once

#include "sim/volumes/bed.h"

namespace etcfs::sim {

Result<Ino> resolve(fs::Filesystem& fs, Ino directory, std::string_view path);

// Creates the file and its directory if necessary. A write fills its sectors with `tag`.
Result<void> apply_change(fs::Filesystem& fs, Ino directory, std::string_view path,
                          const FileChange& change, std::uint64_t tag);

// Reads kFileNames, and visits each as soon as its read returns. An absent file is empty.
using FileVisitor = std::function<void(std::size_t file, const std::string& bytes)>;
Result<void> read_files(fs::Filesystem& fs, Ino directory, const FileVisitor& visit);

// Writes the two unlinked files of a restore request, as `etcfsctl volume restore` does.
class RestoreFiles {
 public:
  Result<void> write(fs::Filesystem& fs, const Contents& contents, meta::ControlRequest& request);
  Result<void> close(fs::Filesystem& fs);

 private:
  Result<Ino> add(fs::Filesystem& fs, std::string_view bytes);

  std::vector<std::pair<Ino, std::uint64_t>> open_;  // with their handles
};

}  // namespace etcfs::sim
