// What `status` and `doctor` say about the scrubber's results.
#pragma once

#include <optional>
#include <string>

#include "ctl/session.h"

namespace etcfs::ctl {

struct Integrity {
  std::uint64_t damaged_files = 0;  // a file counts again in each snapshot that has its damage
  std::uint64_t metadata_findings = 0;
  std::optional<WallTime> verified;    // when the last pass over the data completed
  std::uint64_t unverified_bytes = 0;  // that it read without checksums

  bool has_damage() const { return damaged_files + metadata_findings > 0; }
  std::string text() const;
};

Result<Integrity> read_integrity(const Context& context);  // blocks

}  // namespace etcfs::ctl
