// `volume restore --check`: reads dumps as a restore does, but stores nothing.
#pragma once

#include <ostream>
#include <string>
#include <vector>

#include "ctl/volumes/common.h"

namespace etcfs::ctl::dump {

// No files mean standard input. Returns the exit status. Blocks.
int check_files(const std::vector<std::string>& files, const Limits& limits, bool json,
                std::ostream& out, std::ostream& err);

}  // namespace etcfs::ctl::dump
