// The receipts of forwarded changes, and the messages that nodes exchange about forwarded
// operations (docs/architecture/forwarding.md). All numbers of enumerators are part of the format.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "base/units.h"
#include "meta/schema/keys.h"

namespace etcfs::meta {

// A sender has so many changes in flight at most. The id of a change modulo this is its slot.
inline constexpr std::uint64_t kReceiptSlots = 64;

struct Receipt {
  enum class State : std::uint8_t {
    kAccepted = 1,  // the holder has buffered the write; no other node can see it
    kPartial = 2,   // a part of the write may be stored
    kComplete = 3,
  };
  std::uint64_t id = 0;
  State state = State::kComplete;
  Ino ino;                   // the file that was created or written
  std::uint64_t offset = 0;  // at which a write was stored
  NodeName holder;           // of a write that is not complete
  Epoch holder_epoch;
};

struct ReceiptKey {
  NodeName node;  // the sender
  Epoch epoch;
  std::uint64_t slot = 0;
};

std::string receipt_key(const Keys& keys, const ReceiptKey& key);
std::optional<ReceiptKey> parse_receipt_key(const Keys& keys, std::string_view key);
std::string encode(const Receipt& receipt);
Result<Receipt> decode_receipt(std::string_view bytes);

struct ForwardedCaller {
  std::uint32_t uid = 0, gid = 0, umask = 0;
  bool has_credentials = false;  // the remaining fields are valid
  std::vector<std::uint32_t> groups;
  std::uint64_t capabilities = 0;
  bool in_user_namespace = false;
  std::vector<std::uint32_t> uid_ranges, gid_ranges;  // pairs of a first id and a count
};

struct ForwardRequest {
  enum class Kind : std::uint8_t {
    // To the node that serves the family of `ino`.
    kLookup = 1,
    kGetattr = 2,
    kGetxattr = 3,
    kOpen = 4,
    kRead = 5,
    kWrite = 6,
    kCreate = 7,
    kUnlink = 8,
    kRename = 9,
    kReap = 10,  // delete the file if it is an unused orphan
    // To the nodes that forward, or may. `ino` is the directory.
    kOffer = 11,  // this node serves the family
    kEnd = 12,    // it no longer does
    kUses = 13,   // which of `files` does the receiver use?
  };
  Kind kind = Kind::kGetattr;
  Ino ino;
  std::uint64_t tenure = 0, id = 0;  // of a change
  std::string name, new_name, data;
  std::uint64_t offset = 0, size = 0;
  std::uint32_t mode = 0;
  int open_flags = 0;
  bool append = false, clears_set_id = false, no_replace = false;
  ForwardedCaller caller;
  std::vector<Ino> files;
  std::uint32_t failures = 0;  // with kEnd: consecutive services that did not pay off
  bool borrows = false;        // with kLookup: the sender knows the files that it has on loan
};

struct ForwardedAttributes {
  Ino ino;  // 0: the name does not exist
  std::uint32_t mode = 0, uid = 0, gid = 0, nlink = 0;
  std::uint64_t size = 0, blocks512 = 0, rdev = 0;
  std::array<WallTime, 4> times{};  // atime, mtime, ctime, btime
};

struct ForwardReply {
  enum class Verdict : std::uint8_t {
    kUnknown = 0,  // a change may have taken effect
    kDone = 1,
    // These three mean that the request has had no effect and never will.
    kRefused = 2,
    kNotServed = 3,
    kOtherTenure = 4,  // the sender may repeat it under `tenure`
  };
  Verdict verdict = Verdict::kDone;
  std::uint64_t tenure = 0;
  ForwardedAttributes attributes;
  std::optional<std::string> data;  // empty: the extended attribute does not exist
  std::uint64_t offset = 0;         // at which a write was stored
  std::vector<Ino> files;
};

std::string encode(const ForwardRequest& request);
std::string encode(const ForwardReply& reply);
Result<ForwardRequest> decode_forward_request(std::string_view bytes);
Result<ForwardReply> decode_forward_reply(std::string_view bytes);

}  // namespace etcfs::meta
