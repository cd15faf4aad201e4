// The record in which a node lists uses that are safe only on one node at a time, and the conflicts
// that it has found (docs/architecture/advisory-locks.md#warnings). It also has the node's latest
// decisions on how to share directories. It only informs the operator.
#pragma once

#include <map>
#include <set>
#include <string>
#include <vector>

#include "base/ids.h"
#include "meta/schema/keys.h"

namespace etcfs::meta {

struct SharingConflict {
  Ino ino;
  NodeName other;
  std::int64_t found_sec = 0;  // since 1970
  std::string path;            // without control characters
};

struct SharingDecision {
  bool served = false;        // by this node; otherwise the nodes pass the lock on
  std::int64_t made_sec = 0;  // since 1970
  std::string reason;
};

struct SharingRecord {
  Epoch epoch;
  std::set<Ino> exclusive;  // locked directories, and files written as shared memory
  std::vector<SharingConflict> conflicts;
  std::map<Ino, SharingDecision> decisions;  // by directory
};

std::string sharing_prefix(const Keys& keys);  // the node's name follows
std::string encode_sharing(const SharingRecord& record);
SharingRecord decode_sharing(const std::string& value);  // skips lines that it cannot read

}  // namespace etcfs::meta
