// Estimates which files have the most extent records in etcd, for `doctor` and the metrics.
#pragma once

#include <vector>

#include "volume/path_finder.h"

namespace etcfs::volume {

struct ExtentCosts {
  struct File {
    Ino ino;
    std::uint64_t records = 0, bytes = 0;
    std::string path;  // empty if it is unknown
  };
  std::uint64_t bytes = 0;  // of all files, without history
  std::vector<File> costliest;
};

// Reads at most one page of keys of each file, and a few values of the costliest ones. Blocks.
Result<ExtentCosts> estimate_extent_costs(const KeyReader& read, const meta::Keys& keys,
                                          std::size_t files);
// Stops at the first read that fails. Blocks.
void find_paths(const KeyReader& read, const meta::Keys& keys, ExtentCosts& costs);

}  // namespace etcfs::volume
