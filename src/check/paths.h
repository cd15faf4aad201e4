// Finds the paths of inodes and findings in an image, which may be damaged.
#pragma once

#include <string>
#include <vector>

#include "check/image.h"

namespace etcfs::check {

class Paths {
 public:
  explicit Paths(const Image& image);  // the image must outlive this object

  // One path from the root, in raw bytes. If the inode is not connected to the root, the path
  // begins with "#N", the decimal number of its topmost ancestor.
  std::string of(Ino ino) const;
  std::string of(Ino directory, std::string_view name) const;
  std::string of_snapshot(const meta::Snapshot& snapshot) const;
  // The files that a finding concerns; none for the records of nodes, for example.
  std::vector<std::string> of(const Finding& finding) const;

 private:
  struct Link {
    Ino directory;
    const Entry* entry;
  };
  const Link* first_link(Ino ino) const;
  std::optional<std::string> of(const meta::VolumeKey& key) const;

  const Image& image_;
  mutable std::vector<Link> links_;  // by target; built on first use
};

struct Problem {
  Finding finding;
  std::vector<std::string> paths;
};
std::vector<Problem> locate(const Image& image, Findings findings);

}  // namespace etcfs::check
