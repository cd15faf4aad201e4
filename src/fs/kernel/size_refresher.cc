#include "fs/kernel/size_refresher.h"

namespace etcfs::fs {

bool SizeRefresher::is_current(Ino ino) const {
  const KernelSize* info = d_.opens.kernel_size(ino);
  return !info || (!info->refreshing_ && info->size_ == KernelSize::kCurrent);
}

bool SizeRefresher::refresh(const InodeRef& inode) {
  const Pin pin(d_.cache, inode, Pin::For::kRead);
  const Ino ino = inode->ino;
  refreshed_.wait([&] {
    const KernelSize* info = d_.opens.kernel_size(ino);
    return !info || !info->refreshing_;
  });
  if (is_current(ino)) return true;
  KernelSize* info = d_.opens.kernel_size(ino);
  if (info->size_ == inode->size()) {
    info->size_ = KernelSize::kCurrent;
    return true;
  }
  if (rt::now() < info->retry_at_) return false;
  info->refreshing_ = true;
  info->size_ = KernelSize::kCurrent;
  const bool known = d_.kernel.teach_size(ino, inode->size(), rt::now() + kTimeout);
  refreshed_.notify_all();
  info = d_.opens.kernel_size(ino);
  if (!info) return true;  // closed meanwhile
  info->refreshing_ = false;
  if (!known) {  // the kernel ignores sizes while a local call resizes the file
    info->set_unknown();
    info->retry_at_ = rt::now() + kRetryDelay;
  }
  return is_current(ino);
}

}  // namespace etcfs::fs
