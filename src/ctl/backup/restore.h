// Restores a backup into an etcd that lacks the filesystem (docs/format/backup.md). Everything
// here blocks. A function with a `why` stores there the cause of a refusal. If it fails and leaves
// `why` empty, the error is etcd's.
#pragma once

#include "ctl/backup/backup_file.h"
#include "meta/kv.h"

namespace etcfs::ctl::backup {

// Whether a restore has begun and not ended. The keys are then incomplete, and must not be
// repaired.
Result<bool> unfinished_restore(meta::Kv& kv, const meta::Keys& keys, Time deadline);
inline constexpr std::string_view kUnfinishedRestore =
    "etcd has no filesystem of this name, only an unfinished restore: run etcfsctl restore again";

// A device that still has the blocks of a backup.
struct DeviceView {
  std::string block;      // block 0
  unsigned restores = 0;  // how often a restore of this backup has written the identity
  bool adopted = false;   // block 0 has only zeros
};
// Only reads. kWrongDevice: another or too small a device. kNotFound: the snapshot was deleted.
// With `adopt`, the token alone proves a device whose first block has only zeros.
Result<DeviceView> inspect_device(block::Device& device, const Header& header, bool adopt = false);

class Restore {
 public:
  // Gives up once etcd has not answered for `timeout`.
  Restore(meta::Kv& kv, const meta::Keys& keys, block::Device& device, const Backup& backup,
          Nanos timeout)
      : kv_(kv), keys_(keys), device_(device), backup_(backup), timeout_(timeout) {}

  // Only reads. kExists: etcd has a filesystem of this name, or one that uses the device.
  Result<void> inspect_etcd(const DeviceView& view);
  // Only reads. kBusy: block 0 has changed since `view`, so a node is using the device.
  Result<void> require_idle(const DeviceView& view);
  // Call it after inspect_etcd(), with a backup that has passed verify(). Returns the new `super`.
  Result<meta::Super> run(const DeviceView& view, const OnProgress& on_progress);

 private:
  Result<bool> commit(const meta::Txn& txn) const;
  Result<std::string> read(const std::string& key) const;
  std::vector<meta::Compare> guards() const;
  Result<void> claim();
  Result<void> load(unsigned ordinal, const OnProgress& on_progress);
  Result<void> write_identity(const DeviceView& view, const std::string& block);
  Result<void> publish(const meta::Super& super, const std::optional<std::string>& stamps);
  Result<meta::Super> run_steps(const DeviceView& view, const OnProgress& on_progress);

  meta::Kv& kv_;
  const meta::Keys& keys_;
  block::Device& device_;
  const Backup& backup_;
  const Nanos timeout_;
  std::string earlier_claim_;  // of an interrupted or concurrent restore
  std::string claim_;
};

}  // namespace etcfs::ctl::backup
