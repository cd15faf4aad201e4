// BlockAudit: compares the blocks that files refer to with the free map.
// docs/architecture/scrubber.md explains why a leak found here is real.
#pragma once

#include "cluster/scrub/map_history.h"
#include "cluster/scrub/report.h"

namespace etcfs::cluster::scrub {

// The extents in an i/ or x/ record; none if it is damaged.
std::vector<meta::Extent> extents_in(const meta::Keys& keys, const meta::KeyValue& kv);
inline constexpr std::int64_t kExtentPage = 8;  // an x/ record can hold 16,384 extents
inline constexpr std::int64_t kPinPage = 32;    // a pin/ record can have 32 KiB

class BlockAudit {
 public:
  BlockAudit(Job& job, Report& report, MapHistory& history)
      : job_(job), report_(report), history_(history) {}

  // kCorrupt: the record is missing or damaged. Blocks.
  Result<void> load_super();
  // Reports a range that lies outside the device. Blocks.
  Result<void> check_place(const std::string& key, meta::DeviceRange range);
  void refer(meta::DeviceRange range);
  // The same for blocks that the scan may have seen under their previous owner.
  void refer_again(meta::DeviceRange range);
  // Takes a snapmap/ record.
  Result<void> add_manifest_part(const meta::KeyValue& kv);
  void note_arena(ArenaNo n) { arenas_.insert(n); }

  // Call this after all files were seen. Blocks.
  // `owns_blocks` tells whether the extents of a family count.
  Result<void> audit(Revision base, Family end, const std::function<bool(Family)>& owns_blocks);
  const ChunkBits& leaks() const { return leaks_; }
  bool had_suspects() const { return !suspects_.empty(); }
  // Arenas whose map shows blocks of a file as free.
  const std::set<ArenaNo>& unsafe_arenas() const { return unsafe_; }
  ArenaNo arena_of(std::uint64_t chunk) const;
  std::string map_key(std::uint64_t chunk) const;

 private:
  struct Arena;
  struct Suspect {
    Bits blocks;
    std::vector<meta::RangeOp> owners;
  };

  void add_reference(meta::DeviceRange range, BlockSet* twice);
  Result<std::map<ArenaNo, Records>> read_arenas(ArenaNo first, ArenaNo last);
  // Audits some arenas, and moves `next` past those that are done.
  Result<void> audit_batch(std::set<ArenaNo>::const_iterator& next, Revision base);
  Result<void> add_list(const meta::KeyValue& kv, std::uint64_t chunks, Revision base,
                        Arena& arena);
  void add_freed(ArenaNo n, const meta::KeyValue& kv, Revision base, Arena& arena);
  Result<void> audit_arena(ArenaNo n, const Records& records, Revision base);
  Result<void> audit_chunk(std::uint64_t chunk, Arena& arena, Revision base);
  void note_owner(const std::string& key, meta::DeviceRange range);
  Result<void> verify(std::uint64_t chunk, std::vector<meta::RangeOp> ops);
  std::uint64_t arena_chunks() const { return super_.arena_blocks / kChunkBlocks; }

  Job& job_;
  Report& report_;
  MapHistory& history_;
  meta::Super super_;
  BlockSet referenced_, twice_;
  std::set<ArenaNo> arenas_, unsafe_;
  std::vector<std::pair<std::string, meta::DeviceRange>> manifest_ranges_;  // with their keys
  ChunkBits leaks_;
  std::map<std::uint64_t, Suspect> suspects_;  // by chunk
};

}  // namespace etcfs::cluster::scrub
