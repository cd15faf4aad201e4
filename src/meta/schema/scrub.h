// The scrubber's keys and records; proto/scrub.proto describes the fields. The keys lie under
// ballast/, the only range that `etcfsctl check` of release 0.1 does not interpret.
#pragma once

#include <array>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::meta {

inline constexpr std::string_view kMediaError = "media-error", kChecksumError = "checksum-error";

struct ScrubFinding {
  std::string code, key, message;
  Ino ino;  // an affected file, or the directory of an affected entry; 0 if there is none
  std::string path;

  bool is_about_data() const { return code == kMediaError || code == kChecksumError; }
};

enum class ScrubStage : std::uint32_t { kInodes, kEntries, kRecords, kVerifying, kData };

struct ScrubPass {
  std::uint64_t number = 0;
  NodeName node;
  Epoch epoch;
  std::uint64_t claims = 0;
  std::int64_t started_ms = 0, completed_ms = 0;
  bool read_data = false;
  std::optional<std::uint64_t> key_rate, data_rate;

  ScrubStage stage = ScrubStage::kInodes;
  std::string cursor;
  std::uint64_t cursor_block = 0;
  Revision base;
  Family family_end;
  std::uint64_t journal_parts = 0;
  bool suspect = false;

  std::uint64_t inodes = 0, used_bytes = 0, keys = 0, read_bytes = 0;
  std::uint64_t reclaimed_bytes = 0, reclaimed_orphans = 0, reclaimed_records = 0;
  std::uint64_t finding_count = 0, damaged_files = 0, unverified_bytes = 0;
  std::vector<ScrubFinding> findings;

  std::uint64_t metadata_findings() const {
    return finding_count - std::min(finding_count, damaged_files);
  }
  std::uint64_t percent() const;  // an estimate; 100 only when the pass has completed
};

struct ScrubState {
  std::optional<ScrubPass> current, last;
  std::uint64_t passes = 0;
  std::int64_t idle_since_ms = 0;
  std::uint64_t nonce = 0;
  Revision revision;                   // the key's mod_revision; not part of the value
  std::optional<ScrubPass> last_data;  // even if it is `last`; with its findings about data
  std::int64_t data_since_ms = 0;

  void complete(const ScrubPass& pass);
  void begin(ScrubPass request);  // makes it the current pass
};

struct ScrubFact {
  enum Kind : std::uint8_t { kInode, kLink, kBlocks } kind = kInode;
  std::array<std::uint64_t, 5> values{};
};

std::string scrub_key(const Keys& keys);
std::string scrub_journal_key(const Keys& keys, std::uint64_t part);
DeleteOp delete_scrub_journal(const Keys& keys);
std::int64_t scrub_clock_ms();

// A missing or damaged record reads as "never scrubbed".
ScrubState scrub_state_of(const RangeReply& reply);
// Stores `state` and applies `also` in one transaction, if the key is still at `state.revision`.
// kConflict: it is not, or a compare of `also` is false. After any other error the same call may be
// repeated, and takes effect at most once. The reply has no operations if the first one was lost.
// The caller sets a new nonce for each change. Blocks.
Result<TxnReply> store_scrub_state(Kv& kv, const Keys& keys, ScrubState& state, Txn also,
                                   Time deadline);

std::string encode_scrub_journal(std::span<const ScrubFact> facts);
Result<std::vector<ScrubFact>> decode_scrub_journal(const std::string& bytes);

}  // namespace etcfs::meta
