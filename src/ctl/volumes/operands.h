// The ways to name a volume or a snapshot on the command line.
#pragma once

#include <optional>
#include <ostream>
#include <string>
#include <vector>

#include "ctl/volumes/common.h"

namespace etcfs::ctl {

// For Verb::normalize. If there are more than `expected` operands, the first two are VOLUME_PATH
// and NAME, and become the snapshot's path.
decltype(Verb::normalize) join_snapshot_operands(std::size_t expected);
// Turns the single operand VOLUME_PATH/.snapshots/NAME into VOLUME_PATH and NAME.
bool split_snapshot_path(std::vector<std::string>& operands);

// PATH [NAME]: a volume, or a directory and the name of a volume in it.
std::vector<Positional> existing_volume_operands();
// Finds that volume, and leaves the second form in `operands`. A symbolic link with the name does
// not count. Prints the error.
std::optional<MountedVolume> find_volume_operand(std::vector<std::string>& operands,
                                                 std::ostream& err);

}  // namespace etcfs::ctl
