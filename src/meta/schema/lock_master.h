// The keys, records and messages of lock masters (proto/lock_master.proto).
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::meta {

// The master and each of its clients have one record in a tenure.
struct TenureKey {
  TenureId tenure;
  NodeName node;
  Epoch epoch;
  bool of_master() const { return node == tenure.node && epoch == tenure.epoch; }
  friend bool operator==(const TenureKey&, const TenureKey&) = default;
};
std::string tenure_prefix(const Keys& keys);
std::string tenure_key(const Keys& keys, const TenureKey& key);
std::optional<TenureKey> parse_tenure_key(const Keys& keys, std::string_view key);

struct Tenure {
  bool open = false;
  Ino wanted;
};
std::string encode(const Tenure& tenure);
Result<Tenure> decode_tenure(std::string_view bytes);

struct LockCall {
  enum class Kind : std::uint32_t {
    kPing = 1,     // a client renews its lease
    kApply = 2,    // a client asks for `op` with the one entry of `locks`
    kGranted = 3,  // the master has granted a wait; `locks` has all entries of the receiver
    kStored = 4,   // the master has put the list into its key
    kReport = 5,   // any node asks for the whole list
  };
  Kind kind = Kind::kPing;
  std::uint64_t tenure = 0;
  Ino ino;
  std::uint64_t delegation = 0;
  std::uint32_t op = 0;
  std::uint64_t version = 0;
  AdvisoryLocks locks;
};
std::string encode(const LockCall& call);
Result<LockCall> decode_lock_call(std::string_view bytes);

struct LockReply {
  enum class Status : std::uint32_t {
    kRefused = 0,    // the tenure has ended, or the call is invalid
    kDone = 1,       // `locks` has all entries of the caller
    kNotServed = 2,  // the delegation has ended, and the key shows that
  };
  Status status = Status::kRefused;
  std::uint32_t result = 0;
  std::uint64_t version = 0;
  AdvisoryLocks locks;
  std::optional<AdvisoryLock> conflict;
};
std::string encode(const LockReply& reply);
Result<LockReply> decode_lock_reply(std::string_view bytes);

}  // namespace etcfs::meta
