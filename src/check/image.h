// Image: everything that etcd holds of one filesystem at one revision, decoded, plus the size of
// the device. What cannot be decoded is in `findings`, never dropped in silence. Pure data: the
// checks (check.h) work on it and touch nothing else.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/result.h"
#include "check/finding.h"
#include "check/inode_table.h"
#include "check/owner_records.h"
#include "check/volume_records.h"
#include "meta/kv.h"
#include "meta/schema/extent_records.h"
#include "meta/schema/free_map.h"
#include "meta/schema/keys.h"
#include "meta/schema/lock_master.h"
#include "meta/schema/records.h"

namespace etcfs::check {

struct Entry {
  std::string_view name;  // in Image::names
  meta::Dirent dirent;
  Revision modified;
};
struct Holder {  // lock/ or want/
  meta::Keys::HolderKey key;
  meta::LockRecord record;
};
struct Freed {
  meta::Keys::FreedKey key;
  std::vector<meta::DeviceRange> ranges;
};

// The bits of one chunk of the free map. A full chunk keeps no copy of them.
class MapChunk {
 public:
  MapChunk() = default;  // full
  explicit MapChunk(std::string bits) {
    if (bits != meta::full_chunk_bits()) bits_ = std::move(bits);
  }
  bool full() const { return bits_.empty(); }
  const std::string& bits() const { return full() ? meta::full_chunk_bits() : bits_; }

 private:
  std::string bits_;
};

struct Image {
  explicit Image(meta::Keys k) : keys(std::move(k)) {}
  meta::Keys keys;
  Revision revision;
  std::uint64_t key_count = 0, entry_count = 0;
  std::optional<std::uint64_t> device_blocks;  // of the device itself, where it was looked at

  std::optional<meta::Super> super;
  std::optional<Family> family_counter;
  InodeTable inodes;
  std::uint64_t features_used = 0;  // by the records
  bool has_borrowed_extents = false;
  StringPool names;
  std::map<Ino, std::vector<Entry>> entries;  // by directory; names ascending
  std::map<Ino, std::map<meta::RecordStart, std::vector<meta::Extent>>> external;
  std::set<Ino> orphans;
  std::vector<Holder> locks, wants;
  std::vector<std::pair<meta::Keys::HoldKey, Epoch>> holds;
  std::map<Ino, meta::AdvisoryLocks> plocks;
  std::vector<meta::TenureKey> tenures;
  std::map<ArenaNo, meta::Arena> arenas;
  std::map<ArenaNo, std::map<std::uint32_t, MapChunk>> maps;  // with the listed chunks
  std::map<ArenaNo, meta::FullChunks> full_chunks;
  std::vector<Freed> freed;
  std::map<NodeName, meta::SpaceWant> space_wants;
  std::map<NodeName, meta::SpaceAnswer> space_answers;
  std::map<NodeName, Epoch> epochs;
  std::map<NodeName, StepNo> seqs;
  std::map<NodeName, meta::Beat> beats;
  std::map<NodeName, Revision> beat_revisions;  // mod_revision of beat/<node>
  std::map<NodeName, meta::Live> lives;
  std::set<NodeName> fences;
  VolumeRecords volume_records;
  std::map<VolumeId, OwnerRecords> owner_records;
  // If set, the image has only this volume and the records that it depends on.
  std::optional<VolumeId> only_volume;

  Findings findings;             // records that do not decode, keys that nobody spells
  std::set<std::string> broken;  // keys of records that do not decode: there, but unreadable

  // Keys are added in ascending order. The image omits volumes that are being loaded.
  void add(const meta::KeyValue& kv);
  void add_undecodable(const std::string& key, const std::string& value);

  bool has_broken(const std::string& prefix) const;
  const Entry* find_entry(Ino directory, std::string_view name) const;
};

// Reads every key of the filesystem at one revision, by pages of at most page_keys. Blocks. Each
// page must come within page_timeout. Any error is an error: an image is whole or there is none.
// Starts again, a few times, when the revision is compacted away underneath (kCompacted at last).
// `on_key` sees each key after the image has taken it; key_count is 1 again after such a restart.
using KeyObserver = std::function<void(const Image&, const meta::KeyValue&)>;
Result<Image> load_image(meta::Kv& kv, const meta::Keys& keys,
                         Nanos page_timeout = std::chrono::seconds(30),
                         std::int64_t page_keys = 2'000, const KeyObserver& on_key = {});

}  // namespace etcfs::check
