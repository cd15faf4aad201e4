// The messages between `volume replicate` and `volume receive`, in the order in which they are sent
// (docs/format/replication.md). A snapshot is named by ReplicaMark::id, and 0 is none.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "meta/schema/volumes.h"

namespace etcfs::meta {

// Each snapshot that replication makes has this hold.
inline constexpr const char* kReplicationHold = "replication";

}  // namespace etcfs::meta

namespace etcfs::meta::replication {

struct Open {
  std::string destination;  // a path on the receiving host
  std::uint64_t keep = 0;   // this and the rest are options of `volume replicate`
  bool reverse = false, force = false, full = false, discard = false;
  bool keep_given = false;  // otherwise `keep` is the default, which only release 0.3 applies
};

// Once the receiver has locked the destination, and has sent its address.
struct Offer {
  std::string source;  // as in ReplicaMark::peer
  std::uint64_t generation = 0;
  bool from_copy = false;
  std::vector<std::uint64_t> snapshots;  // all that the source has
  std::vector<std::uint64_t> links;      // those whose copy was at that address
  std::string name;                      // for ReplicaMark::peer_name
  std::uint64_t used_blocks = 0;         // by its files, for a dry run
};

// What a receiver can do. 0: release 0.3. 1: it takes the frame kSize, and keeps what --full
// replaces. 2: it takes the frames kFinish and kNames, for which its daemon must be newer than 0.3
// too.
inline constexpr std::uint32_t kTakesSize = 1, kTakesFinish = 2;

struct Ready {
  std::uint64_t link = 0;
  std::vector<std::uint64_t> ended;  // the offered links of which this filesystem has nothing
  std::uint64_t base = 0;
  std::uint64_t partial = 0, offset = 0;  // so many bytes of this snapshot's stream have arrived
  std::uint64_t shown = 0;                // by the copy, even if everything is sent
  std::uint32_t version = 0;
  std::string name;  // for ReplicaMark::peer_name
};

// Each transfer has the next three. Its base is that of Ready, or the previous transfer's snapshot.
struct Begin {
  std::uint64_t id = 0;
  std::string name;
  std::int64_t taken = 0;
  std::uint64_t generation = 0, max_blocks = 0, max_inodes = 0;
  std::uint64_t offset = 0;       // of the data that follows
  std::uint64_t used_blocks = 0;  // by the snapshot's files; release 0.3 sends 0
  // One of the source's own snapshots, which was created at `taken`. Its base is the snapshot that
  // the copy shows, or if it is `chained`, the one that this run has carried last.
  bool carried = false, chained = false;
  std::uint64_t scheduled_hour = 0;
};

struct Commit {
  std::uint64_t changes_bytes = 0, stream_bytes = 0;
};

struct Done {
  std::string kept;  // the snapshot with the destination's state before a reversal or --full
  std::vector<std::string> warnings;
  std::vector<std::string> removed;  // the destination's snapshots that the retention has removed
};

// The source's settings that a promotion needs, beside the limits in Begin.
struct Settings {
  Schedule schedule;
  std::optional<std::map<Owner, Amount>> quotas;  // absent: there are too many for one frame
  std::optional<std::uint64_t> max_metadata;      // absent: automatic
  std::optional<Overwrite> overwrite;             // absent: the filesystem's
  std::uint32_t cluster_blocks = 0;
};

// Ends a run. The receiver replies with Done.
struct Finish {
  std::int64_t unchanged_at = 0;  // if not 0, the source still had the base's files at this time
  Settings settings;
};

// Of snapshots. They follow Finish if the source's own ones are carried.
struct Names {
  struct Entry {
    std::string name;
    std::int64_t created = 0;
    std::uint64_t used_blocks = 0;
  };
  std::vector<Entry> entries;
  Schedule schedule;  // of the source

  std::set<std::string_view> names() const;
};

// `volume repair` asks for a block of a file in a snapshot that both sides have.
struct Fetch {
  std::uint64_t id = 0;
  std::string path;  // within the snapshot
  std::uint64_t file_block = 0;
};

std::string encode(const Open& open);
std::string encode(const Offer& offer);
std::string encode(const Ready& ready);
std::string encode(const Begin& begin);
std::string encode(const Commit& commit);
std::string encode(const Done& done);
std::string encode(const Finish& finish);
std::string encode(const Names& names);
std::string encode(const Fetch& fetch);

// kCorrupt for bytes that are not such a message.
Result<Open> decode_open(std::string_view bytes);
Result<Offer> decode_offer(std::string_view bytes);
Result<Ready> decode_ready(std::string_view bytes);
Result<Begin> decode_begin(std::string_view bytes);
Result<Commit> decode_commit(std::string_view bytes);
Result<Done> decode_done(std::string_view bytes);
Result<Finish> decode_finish(std::string_view bytes);
Result<Names> decode_names(std::string_view bytes);
Result<Fetch> decode_fetch(std::string_view bytes);

}  // namespace etcfs::meta::replication
