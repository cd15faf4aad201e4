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

struct ForwardedAttributeChange {
  struct When {
    bool now = false;
    WallTime time;
  };
  std::optional<std::uint32_t> mode, uid, gid;
  std::optional<When> atime, mtime, ctime;
};

// Release 0.3 sends version 0. It refuses the kinds after kUses, and ignores the fields after
// `borrows`.
inline constexpr std::uint32_t kForwardingVersion = 1;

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
    kRename = 9,  // within the directory
    kReap = 10,   // delete the file if it is an unused orphan
    // To the nodes that forward, or may. `ino` is the directory.
    kOffer = 11,  // this node serves the family
    kEnd = 12,    // it no longer does; `offset` has the backoff in ms
    kUses = 13,   // which of `files` does the receiver use?
    kAsk = 14,    // how does the receiver use the family?
    kJoin = 15,   // the receiver serves `other`, and should serve this family too
    // To the node that serves the family of `ino`.
    kMake = 16,  // mkdir, mknod or symlink, by `mode`; `data` is the target
    kLink = 17,  // to the file `other`
    kRmdir = 18,
    kMove = 19,     // a rename into the directory `other`, or an exchange
    kSetattr = 20,  // of the directory
    kList = 21,     // from `offset`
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
  std::uint32_t version = kForwardingVersion;
  Ino other;
  std::uint64_t rdev = 0;
  bool exchange = false;
  bool inward = false;  // with kMove: `name` is in `other`, and `new_name` in `ino`
  ForwardedAttributeChange attributes;
  std::vector<Family> families;    // besides that of `ino`, those that the operation may use
  std::vector<float> usage;        // of the family by the sender; see cluster::Usage
  bool accepts_old_times = false;  // with kGetattr
};

struct ForwardedAttributes {
  Ino ino;  // 0: the name does not exist
  std::uint32_t mode = 0, uid = 0, gid = 0, nlink = 0;
  std::uint64_t size = 0, blocks512 = 0, rdev = 0;
  std::array<WallTime, 4> times{};  // atime, mtime, ctime, btime
};

struct ForwardedEntry {
  std::string name;
  Ino ino;
  std::uint32_t type = 0;  // as DT_*
  std::uint64_t next_offset = 0;
};

struct AttributeLease {
  ForwardedAttributes attributes;
  bool has_xattrs = false;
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
  // With kRefused: the operation needs this inode, whose family the request lacks. With a lookup:
  // the sender must lock this subdirectory to learn its owner.
  Ino wanted;
  std::vector<ForwardedEntry> entries;
  // These inodes do not change for `lease_time` after the arrival of the request. With
  // `leases_name`, the same holds for the name that was looked up.
  std::vector<AttributeLease> leases;
  Nanos lease_time{};
  bool leases_name = false;
  std::vector<float> usage;  // in the reply to kOffer or kAsk
  bool old_times = false;    // a directory's attributes suit only a permission check
};

std::string encode(const ForwardRequest& request);
std::string encode(const ForwardReply& reply);
Result<ForwardRequest> decode_forward_request(std::string_view bytes);
Result<ForwardReply> decode_forward_reply(std::string_view bytes);

}  // namespace etcfs::meta
