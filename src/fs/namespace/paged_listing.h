// PagedListing: one READDIR of a directory that is listed by name, across its attempts.
//
// An entry's offset names the entry after it, because a reader often removes what it has seen. The
// replies carry no attributes, so a listing loads no inodes.
#pragma once

#include <optional>
#include <string>

#include "fs/bodies/listing_position.h"
#include "fs/load/listing_anchors.h"
#include "fs/request/attempt.h"
#include "fs/types.h"

namespace etcfs::fs {

class PagedListing {
 public:
  PagedListing(ListingAnchors& anchors, ListingPosition from, const DirFiller& fill)
      : anchors_(anchors), from_(from), fill_(fill) {}

  // Passes at least one entry to `fill`, unless none is left. True if it has passed the last.
  Result<bool> run(Attempt& a, FamilyState& dir);

 private:
  Result<void> find_start(Ino directory);
  bool add(std::string_view name, const DirEntry& entry, std::uint64_t next);

  ListingAnchors& anchors_;
  const ListingPosition from_;
  const DirFiller& fill_;
  std::optional<std::string> next_;  // the first name that has not been examined
  std::string waiting_;              // an entry whose successor has not been found yet, if any
  bool added_ = false;
};

}  // namespace etcfs::fs
