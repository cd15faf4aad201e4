// The decoded lock records and lock requests of one family.
#pragma once

#include <compare>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "base/ids.h"
#include "cluster/lock_modes.h"

namespace etcfs::cluster::locks {

struct HolderId {
  NodeName node;
  Epoch epoch;
  friend auto operator<=>(const HolderId&, const HolderId&) = default;
};

// Classifies holders as this node, live peers and ended epochs.
class Holders {
 public:
  Holders(HolderId self, std::function<bool(const HolderId&)> is_live)
      : self_(std::move(self)), is_live_(std::move(is_live)) {}

  const HolderId& self() const { return self_; }
  // False only if the epoch has certainly ended.
  bool is_live(const HolderId& id) const { return is_live_(id); }
  bool is_live_peer(const HolderId& id) const { return id != self_ && is_live_(id); }

 private:
  HolderId self_;
  std::function<bool(const HolderId&)> is_live_;
};

// Identifies a request within its epoch, and the grant that answers it. Two values are reserved.
using Serial = std::uint64_t;
inline constexpr Serial kMainSerial = 0;            // the record that the holder writes itself
inline constexpr Serial kMarksSerial = UINT64_MAX;  // the holder's in-place marks

// A key under lock/<family>/.
struct RecordId {
  HolderId holder;
  Serial serial = kMainSerial;

  bool is_grant() const { return serial != kMainSerial && serial != kMarksSerial; }
  friend auto operator<=>(const RecordId&, const RecordId&) = default;
};

struct Record {
  LockModes modes;
  FileModes in_place;  // X for the files that the holder may be overwriting in place
  Revision modified;
  std::string note;       // of a grant
  bool borrower = false;  // the holder has only those of the files that a node has lent it
};

inline constexpr std::string_view kQueryNote = "?";

// A value under want/<family>/. The revisions are 0 in a request that has yet to be stored.
struct Request {
  LockModes modes;
  Serial serial = 0;
  Revision arrived;  // requests are served in this order
  Revision modified;
  // The requester's records up to this revision give it nothing of `modes` exclusively. A newer one
  // may, because a request can cross a grant or arrive late. 0 if it knows no such revision.
  Revision basis;
  // In a request with modes, kQueryNote marks a query. The holder answers one by removing the modes
  // and putting the answer here.
  std::string note;

  bool is_query() const { return note == kQueryNote && !modes.none(); }
  bool is_answered() const { return !note.empty() && modes.none(); }
};

using Records = std::map<RecordId, Record>;
using Requests = std::map<HolderId, Request>;

struct FamilyView {
  Records records;
  Requests requests;
};

// What a borrower's record keeps other nodes from claiming.
inline LockModes borrowers_modes() { return {LockMode::kNone, LockMode::kExclusive}; }

// Watch events. An empty value is a deletion.
struct RecordChange {
  RecordId id;
  std::optional<Record> record;
  Revision at;
};
struct RequestChange {
  Family family;
  HolderId requester;
  std::optional<Request> request;
  Revision at;
};

inline LockModes modes_of(const meta::LockRecord& record) {
  return {record.names, FileModes::of(record.files)};
}

inline meta::LockRecord record_of(const LockModes& modes, Serial serial = kMainSerial) {
  meta::LockRecord record;
  record.serial = serial;
  record.names = modes.names;
  record.files = modes.files.ranges();
  return record;
}

}  // namespace etcfs::cluster::locks
