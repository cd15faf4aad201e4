// Stamper: keeps the generation stamp of the device in step with etcd, so that a stale copy of
// either is recognized (docs/architecture/containment.md, models/stamps.pml).
//
// Invariant: the device shows one of the stamps that the record lists as valid. A stamp is
// announced before it is written. It is retired only after another durable write that began when no
// write of it could be in flight. A crash, a lost reply or a late write therefore causes no
// mismatch.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "block/stamps/device_check.h"
#include "meta/guard.h"
#include "meta/recovering_watch.h"
#include "rt/rt.h"

namespace etcfs::block {

class Stamper {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    Device& device;
    std::string fs_name;
    // None of these may block.
    std::function<bool(const NodeName&, Epoch)> is_current;    // false only when certain
    std::function<bool(const NodeName&, Epoch)> writes_ended;  // true only when certain
    std::function<Time()> lease_deadline;
    std::function<std::uint64_t()> device_changes;  // counts this node's writes and discards
    std::function<void()> on_diverged;              // the node must stop using the device
  };
  enum class Mount {
    kReadWrite,
    kReadOnly,  // stamps only once it has written to the device
    kResumed,   // a restarted process that keeps its epoch
  };

  explicit Stamper(Deps deps);
  ~Stamper();
  Stamper(const Stamper&) = delete;
  Stamper& operator=(const Stamper&) = delete;

  // Proves that this device is the one that the mounted nodes use, then stamps it.
  // kWrongDevice: the device or etcd is stale. Blocks.
  Result<void> start(Mount mount, Time deadline);
  // With `clean`, covers the last writes with a stamp. Blocks.
  void stop(bool clean);
  // Writes a stamp within a second even if none is due, as a test of the device.
  // Returns false after stop().
  bool stamp_soon() {
    forced_ = recheck_ = true;
    return !stopping_;
  }

 private:
  enum class Trigger { kRequest, kTimer, kUnmount };

  Result<void> join(Time deadline);
  Result<void> try_join(const DeviceState& state, bool wait_for_others);
  void run();
  void watch_record();
  void record_changed(const meta::WatchBatch& batch);
  Result<void> maintain(Trigger trigger);
  bool is_due(const meta::StampRecord& record, Trigger trigger) const;
  meta::StampRecord current_record(const DeviceState& state) const;
  Result<void> stamp(const DeviceState& state, meta::StampRecord record);
  meta::Stamp announce(meta::StampRecord& record) const;
  // Compare-and-swap. After kConflict, `record` and `revision` are what etcd has now.
  Result<void> store(meta::StampRecord& record, Revision& revision);

  const Deps d_;
  const std::string key_;
  bool writer_ = false;
  bool enabled_ = false;    // the filesystem has the feature, and block 0 is intact
  bool recheck_ = false;    // the record has changed, or work is left
  bool requested_ = false;  // a joining node waits for a stamp
  bool forced_ = false;
  bool damage_logged_ = false;
  bool stopping_ = false;
  std::uint64_t awaited_ = 0;  // the generation that this node requested when it joined
  std::uint64_t needed_ = 0;   // the first generation that covers changes_seen_
  std::uint64_t changes_seen_ = 0;
  std::uint64_t confirmed_seen_ = 0;
  rt::Condition wake_;
  meta::RecoveringWatch watch_;
  rt::Group group_;
};

}  // namespace etcfs::block
