// The system calls of VolumeBed's users, as sequences of Filesystem requests. All of them block,
// and run in a fiber of the node.
#pragma once

#include "sim/volumes/bed.h"

namespace etcfs::sim {

Result<Ino> resolve(fs::Filesystem& fs, Ino directory, std::string_view path);

// Creates the file and its directory if necessary. A write fills its sectors with `tag`.
Result<void> apply_change(fs::Filesystem& fs, Ino directory, std::string_view path,
                          const FileChange& change, std::uint64_t tag);

// Reads kFileNames. An absent file is empty.
Result<Contents> read_files(fs::Filesystem& fs, Ino directory);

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
