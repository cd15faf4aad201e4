// ListingBody: locks and loads a directory for a listing, and starts prefetching below it.
#pragma once

#include <cstdint>

#include "fs/bodies/listing_position.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/load/walk_requester.h"
#include "fs/request/attempt.h"

namespace etcfs::fs {

class ListingBody {
 public:
  struct Deps {
    const MetadataCache& cache;
    const Damage& damage;
    DirectoryPrefetcher& prefetcher;
    WalkRequester& walks;
  };
  explicit ListingBody(const Deps& deps) : d_(deps) {}

  // One request, across its attempts.
  struct Listing {
    const Ino ino;
    const std::uint64_t offset;
    const bool with_attributes;
    bool wants_files = false, tried_files = false, waited_for_children = false;
    ListingPosition position = ListingPosition::decode(offset);  // load() chooses that of offset 0
  };

  // Both return null for a removed directory, which is empty.
  Result<FamilyState*> open(Attempt& a, Ino ino);
  // All entries are cached, unless the position is by name. After kWouldBlock the caller runs
  // fetch(), which blocks, and tries again.
  Result<FamilyState*> load(Attempt& a, Listing& listing);
  Result<void> fetch(Listing& listing);
  void note_all_names_listed(FamilyState& dir) { d_.prefetcher.prefetch_children(dir); }

  // `take` returns false if it has no room. Its entry is null for "." and "..".
  using Visitor = std::function<bool(const DirItem&, const DirEntry*)>;
  // Both return true if they have reached their end. The directory of the second is completely
  // cached.
  static bool visit_dots(const InodeState& dir, ListingPosition at, const Visitor& take);
  static bool visit(FamilyState& dir, std::uint64_t offset, const Visitor& take);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
