// What the nodes publish about sharing: the use lists
// (docs/architecture/advisory-locks.md#use-lists), and each node's latest decisions on how to share
// directories, which only inform the operator.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "base/ids.h"
#include "meta/schema/keys.h"

namespace etcfs::meta {

struct SharingDecision {
  bool served = false;        // by this node; otherwise the nodes pass the lock on
  std::int64_t made_sec = 0;  // since 1970
  std::string reason;
};

struct SharingRecord {
  Epoch epoch;
  std::map<Ino, SharingDecision> decisions;  // by directory
};

std::string sharing_prefix(const Keys& keys);  // the node's name follows
std::string encode_sharing(const SharingRecord& record);
SharingRecord decode_sharing(const std::string& value);  // skips lines that it cannot read

// The use lists follow all other keys under ballast/, which `etcfsctl rescue` deletes. A value is
// encoded like that of plock/<ino>.
std::string use_prefix(const Keys& keys);
std::string use_key(const Keys& keys, Ino ino);
std::optional<Ino> parse_use_key(const Keys& keys, std::string_view key);

}  // namespace etcfs::meta
