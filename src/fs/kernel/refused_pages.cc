#include "fs/kernel/refused_pages.h"

#include "base/log.h"
#include "base/metrics.h"
#include "fs/durability/loss_ledger.h"

namespace etcfs::fs {
namespace {

// The kernel can delay an invalidation until another request, such as a truncate, has its reply.
constexpr Nanos kInvalidationTimeout = 5s;

}  // namespace

// The WRITE succeeds, and the FSYNC or FLUSH that follows reports the loss. After a failed WRITE
// the kernel would send neither: msync() would return while the lost bytes are still readable.
Result<std::size_t> RefusedPages::lose(const InodeRef& inode, std::uint64_t offset,
                                       std::span<const std::byte> data, Reason cause) {
  if (d_.stream.fenced()) return cause;  // rejoining invalidates all pages
  // Any user can exceed the limit of a volume or a file, so that is no loss of the whole mount.
  const bool beyond_limit = cause == Reason::kQuota || cause == Reason::kVolumeReadOnly ||
                            cause == Reason::kVolumeRemoved || cause == Reason::kFileTooBig;
  if (beyond_limit || cause == Reason::kNoSpace || cause == Reason::kMetadataFull) {
    if (cause != Reason::kVolumeReadOnly) d_.io.write_allocated(inode, offset, data);
    causes_[inode->ino] = cause;
  }
  // One line and one count up to the next report, by a descriptor or by syncfs.
  const bool noted = d_.opens.unreported().contains(inode->ino);
  if (beyond_limit) {
    if (!noted) {
      ETCFS_LOG_WARN(
          "writeback of mapped pages refused, so their changes are lost; check whether the volume "
          "is full or read-only",
          log::field("ino", inode->ino.v), log::field("volume", inode->rec().volume.v),
          log::field("reason", reason_name(cause)));
      metrics::add(metrics::Counter::kRefusedMappings);
    }
    d_.opens.note_write_error(inode->ino);
  } else if (noted && (!d_.losses || d_.losses->has_unreported())) {
    if (d_.losses) d_.losses->note_repeat();
    d_.opens.note_write_error(inode->ino);
  } else {
    ETCFS_LOG_ERROR("data loss: writeback of mapped pages failed", log::field("ino", inode->ino.v),
                    log::field("offset", offset), log::field("reason", reason_name(cause)));
    d_.opens.note_loss(inode->ino);
  }
  // A mapping can outlive its descriptor. Then the next descriptor has to report the loss.
  d_.opens.note_unreported(inode->ino);
  invalidate(inode->ino, offset, data.size());
  return data.size();
}

void RefusedPages::invalidate(Ino ino, std::uint64_t offset, std::size_t size) {
  if (d_.lifecycle.stopping() || d_.stream.fenced()) return;
  const auto entry = running_.emplace(ino, ++serial_).first;
  d_.lifecycle.spawn([this, ino, offset, size, entry] {
    d_.pages.invalidate_touched(ino, offset, size);
    running_.erase(entry);
    ended_.notify_all();
  });
}

void RefusedPages::wait(Ino ino) {
  if (running_.empty()) return;
  ended_.wait_until(rt::now() + kInvalidationTimeout, [this, ino, last = serial_] {
    return running_.lower_bound({ino, 0}) == running_.upper_bound({ino, last});
  });
}

Result<void> RefusedPages::take_error(Ino ino, std::uint64_t handle) {
  wait(ino);
  const Result<void> result = d_.opens.take_write_error(handle);
  if (result) return result;
  const auto cause = causes_.extract(ino);
  return cause ? cause.mapped() : result.error();
}

}  // namespace etcfs::fs
