// Compares a device with etcd: is it this filesystem's device, and are both at the same point of
// their history? Nothing here writes, and all of it is safe while nodes are mounted.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "block/identity.h"
#include "meta/kv.h"
#include "meta/schema/stamps.h"

namespace etcfs::block {

// Nullopt if the stamp sector of block 0 is damaged.
std::optional<meta::Stamp> stamp_in(std::string_view block);
void set_stamp(std::string& block, const meta::Stamp& stamp);
meta::Stamp stamp_after(std::uint64_t generation);  // with a fresh nonce

enum class DeviceVerdict {
  kMatches,
  kIdentityDamaged,  // these four: see Identity
  kSuperDiffers,
  kForeign,
  kIdentityMissing,
  kStampDamaged,
  kDeviceOlder,  // a stale copy
  kEtcdOlder,    // etcd was restored to a point that the device has moved past
};

struct DeviceState {
  meta::Super super;
  std::string block;                        // block 0
  std::optional<meta::StampRecord> record;  // nullopt: missing or damaged; any stamp then matches
  Revision record_revision;                 // for compare-and-swap; 0: missing

  bool stamps_enabled() const;
  DeviceVerdict verdict() const;
  // What is wrong and the way forward, to follow "device PATH ". Empty for kMatches.
  // `fsck_options` go into the suggested command.
  std::string explain(std::string_view fs_name,
                      std::string_view fsck_options = "--device DEVICE") const;
};

// A mismatch is returned only after two identical readings, so a stamp in progress causes none.
// kNotFound, kCorrupt: `super` is missing or damaged. Blocks.
Result<DeviceState> read_device_state(meta::Kv& kv, const meta::Keys& keys, Device& device,
                                      Time deadline);

// What makes this device the one that belongs to etcd as it is; every other copy becomes stale.
// With no node mounted, write `block` and then put `record` under meta::stamp_key().
struct Restamp {
  std::string block;
  std::optional<std::string> record;  // nullopt without the feature: delete the key
};
// `new_era`: etcd may have forgotten snapshots whose tokens are on the device.
Restamp restamp(const DeviceState& state, bool new_era = false);

// The high bits of the stamp's generation. A backup is valid only within its era.
std::uint64_t era_of(std::string_view block);

}  // namespace etcfs::block
