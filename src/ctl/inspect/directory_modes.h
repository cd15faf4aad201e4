// How the nodes share directories, for `etcfsctl locks` (docs/architecture/sharing.md).
#pragma once

#include <map>
#include <vector>

#include "ctl/output.h"
#include "ctl/session.h"
#include "meta/schema/sharing.h"

namespace etcfs::ctl {

struct DirectoryMode {
  Ino ino;
  NodeName node;  // that serves the directory, or that made the latest decision against a service
  meta::SharingDecision decision;
  std::string path;
};

// The directories at or below `top`, by path. For a file, the directory in which it was created.
// Ignores the records of other than the nodes' current `epochs`. Blocks.
Result<std::vector<DirectoryMode>> read_directory_modes(const Context& context, Ino top,
                                                        const std::map<NodeName, Epoch>& epochs);

std::string text_of(const std::vector<DirectoryMode>& modes);  // empty if there are none
void add_to_json(Json& json, const std::vector<DirectoryMode>& modes);

}  // namespace etcfs::ctl
