#include "fs/volumes/overwrite_switcher.h"

#include "base/log.h"

namespace etcfs::fs {

void OverwriteSwitcher::run() {
  std::set<VolumeId>& outdated = d_.escrow.outdated_modes();
  while (d_.reader.may_wait()) {
    d_.lifecycle.wait_for_work([&] { return !outdated.empty(); });
    // The data of a previous process is accepted again under the mode that it has relied on.
    if (!insist([this] { return d_.space.restoring() ? Reason::kWouldBlock : Result<void>(); }))
      return;
    while (!outdated.empty()) {
      const VolumeId volume = outdated.extract(outdated.begin()).value();
      if (!d_.escrow.ledger().accounts().contains(volume)) continue;  // it has been removed
      const std::shared_ptr<QuotaAccount> account = d_.escrow.ledger().account(volume);
      if (!switch_mode(volume, account->overwrite)) return;
    }
  }
}

Result<void> OverwriteSwitcher::switch_mode(VolumeId volume, VolumeOverwrite& overwrite) {
  using Phase = VolumeOverwrite::Phase;
  overwrite.phase = Phase::kDraining;
  ETCFS_CHECK(insist([&] {
    const Result<void> synced = d_.io.sync_all(volume);
    // Data that a bad sector refuses gets new blocks.
    if (synced || synced.error() == Reason::kIo) overwrite.phase = Phase::kStopped;
    return synced;
  }));
  d_.io.wait_for_writeback();
  // Without the marks, the next holder of a file would neither wait nor flush.
  ETCFS_CHECK(insist([this] { return d_.device.flush(); }));
  ETCFS_CHECK(insist([&]() -> Result<void> {
    const auto families = d_.catalog.families(volume);
    if (!families) return d_.reader.may_wait();  // the records are damaged, and marks do no harm
    return d_.locks.remove_marks(
        [&](Family family) { return volume::contains(*families, family); });
  }));
  overwrite.phase = Phase::kDrained;
  return insist([&] {
    const Result<void> stored = d_.escrow.obtain(volume, {});
    if (stored) ETCFS_LOG_INFO("overwrite mode changed", log::field("volume", volume.v));
    const bool gone =
        !stored && (stored.error() == Reason::kStale || stored.error() == Reason::kVolumeRemoved);
    return gone ? Result<void>() : stored;
  });
}

Result<void> OverwriteSwitcher::insist(const std::function<Result<void>()>& step) {
  for (Nanos pause = 50ms; !step(); pause = std::min<Nanos>(2 * pause, 2s)) {
    ETCFS_CHECK(d_.reader.may_wait());
    if (!d_.lifecycle.sleep_for(pause)) return Reason::kShutdown;
  }
  return {};
}

}  // namespace etcfs::fs
