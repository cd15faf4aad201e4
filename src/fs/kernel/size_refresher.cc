#include "fs/kernel/size_refresher.h"

namespace etcfs::fs {

bool SizeRefresher::is_current(Ino ino) const {
  const KernelSize* info = d_.opens.kernel_size(ino);
  return !info || (!info->refreshing && info->size == KernelSize::kCurrent);
}

bool SizeRefresher::refresh(const InodeRef& inode) {
  const Pin pin(d_.cache, inode, Pin::For::kRead);
  const Ino ino = inode->ino;
  refreshed_.wait([&] {
    const KernelSize* info = d_.opens.kernel_size(ino);
    return !info || !info->refreshing;
  });
  if (is_current(ino)) return true;
  KernelSize* info = d_.opens.kernel_size(ino);
  if (info->size == inode->size) {
    info->size = KernelSize::kCurrent;
    return true;
  }
  if (rt::now() < info->retry_at) return false;
  info->refreshing = true;
  info->size = KernelSize::kCurrent;
  const bool known = d_.kernel.teach_size(ino, inode->size, rt::now() + kTimeout);
  refreshed_.notify_all();
  info = d_.opens.kernel_size(ino);
  if (!info) return true;  // closed meanwhile
  info->refreshing = false;
  if (!known) {  // the kernel ignores sizes while a local call resizes the file
    info->size = KernelSize::kUnknown;
    info->retry_at = rt::now() + kRetryDelay;
  }
  return is_current(ino);
}

}  // namespace etcfs::fs
