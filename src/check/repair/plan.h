// Computes the changes that make an image consistent. Nothing here reads or writes etcd or the
// device, so a dry run and a repair use the same code. docs/architecture/fsck.md has the rules.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "check/manifests.h"

namespace etcfs::repair {

using Value = std::optional<std::string>;  // of a key; nullopt: the key is absent

struct Change {
  std::string key;
  Value value;
};
struct BlockCopy {
  meta::DeviceRange from;
  std::uint64_t to = 0;
};
// One line of the report.
struct Action {
  std::string_view code;  // listed in docs/runbooks/repair.md
  std::string path;       // raw bytes; empty if no file is concerned
  std::string message;
};

struct Plan {
  std::vector<BlockCopy> copies;  // into free blocks; must be durable before the changes
  // After any prefix of these, a new plan keeps the same data. Inode records lack the times and
  // extended attributes, as the image does.
  std::vector<Change> changes;
  std::vector<Action> actions;
  bool needs_device = false;  // the plan is safe only if it was made with the manifests
};

// The nodes that are mounted, or have died without proof that their device writes have ended.
std::set<NodeName> possible_writers(const check::Image& image);

// `image.super` must be valid. The operator has confirmed that the `fenced` nodes cannot write.
// `manifests` is empty without the device.
Plan make_plan(const check::Image& image, const check::ManifestStates& manifests,
               const std::set<NodeName>& fenced, WallTime now);

}  // namespace etcfs::repair
