#include "ctl/qualify/empty_disk.h"

#include <spdlog/fmt/fmt.h>

#include "block/reservations/operations.h"
#include "ctl/mkfs_device.h"
#include "ctl/output.h"
#include "ctl/process/users.h"
#include "ctl/qualify/trial_keys.h"
#include "rt/rt.h"

namespace etcfs::ctl::qualify {
namespace {

Result<std::unique_ptr<block::UringDevice>> claim_disk(const std::string& path) {
  ETCFS_TRY(const std::uint64_t bytes, device_bytes(path));
  if (block::sysfs_directory(path).empty())
    return invalid(path + " is not a block device that /sys lists, so hosts cannot share it");
  if (bytes < kSmallestDisk)
    return invalid(fmt::format("{} has {}, and a filesystem needs at least {}", path,
                               human_bytes(bytes), human_bytes(kSmallestDisk)));
  ETCFS_TRY(const std::string mounted, find_mount(path));
  if (!mounted.empty()) return invalid(fmt::format("{} is mounted ({})", path, mounted));
  auto device = block::UringDevice::open(path, {.exclusive = true});
  if (!device && device.error() != Reason::kBusy)
    return invalid(fmt::format("{} cannot be opened for direct I/O in 4 KiB blocks: {}", path,
                               reason_text(device.error())));
  // A database or a hypervisor may use a disk without claiming it. udev opens one only briefly.
  std::string users = users_of(path);
  for (const Time end = rt::now() + 2s; device && !users.empty() && rt::now() < end;) {
    rt::sleep_for(100ms);
    users = users_of(path);
  }
  if (!device || !users.empty())
    return invalid(fmt::format("{} is in use by another program or volume{}", path, users));
  return device;
}

Result<void> require_no_registration(const std::string& path, EmptyDisk& disk) {
  const block::ReservationReport report = block::inspect_reservations(path);
  disk.why_no_pr = report.unusable;
  if (report.unsupported()) return {};
  auto reservations = std::make_unique<block::DeviceReservations>(path, disk.device->descriptor());
  if (!report.state) {
    // For a part of a disk, the report does not say why it has no keys.
    const auto whole = block::inspect_reservations(*reservations);
    if (whole.unsupported()) return {};
    return invalid("the disk " + whole.unusable + ", so it may have other hosts' keys");
  }
  disk.reservations = std::move(reservations);
  return require_only_trial_keys(*disk.reservations);
}

}  // namespace

// The contents are remembered first, so that no change after the other checks goes unnoticed.
Result<EmptyDisk> open_empty_disk(const std::string& path, bool allow_data) {
  EmptyDisk disk;
  ETCFS_TRY(disk.device, claim_disk(path));
  disk.area = std::make_unique<ScratchArea>(*disk.device);
  ETCFS_CHECK(require_no_registration(path, disk).context(path));
  ETCFS_CHECK(disk.area->remember().context(path));
  ETCFS_TRY(const Signature signature, find_signature(path));
  if (!signature.what.empty())
    return invalid(fmt::format("{} holds data: {} found on it", path, signature.what));
  ETCFS_TRY(const bool blank, disk.area->is_blank().context(path));
  if (!blank && !allow_data)
    return invalid(path +
                   " has no signature, but contents other than zeros: if no host uses or needs "
                   "them, add --allow-data");
  return disk;
}

}  // namespace etcfs::ctl::qualify
