#include "fs/kernel/size_refresher.h"

namespace etcfs::fs {

bool SizeRefresher::is_current(Ino ino) const {
  const KernelSize* info = d_.opens.kernel_size(ino);
  return !info || (!info->refreshing_ && info->size_ == KernelSize::kCurrent);
}

std::uint64_t SizeRefresher::lowest(Ino ino) const {
  if (const auto it = lowest_.find(ino); it != lowest_.end()) return it->second;
  return is_current(ino) ? kNoStaleSize : 0;
}

void SizeRefresher::doubt(Ino ino, std::uint64_t size) {
  if (d_.opens.open_by_user(ino)) lowest_.insert_or_assign(ino, std::min(lowest(ino), size));
}

void SizeRefresher::note_write(Ino ino, std::uint64_t end) {
  if (is_current(ino))
    lowest_.erase(ino);
  else
    lowest_.insert_or_assign(ino, std::max(lowest(ino), end));
}

bool SizeRefresher::refresh(const InodeRef& inode) {
  const Pin pin(d_.cache, inode, Pin::For::kRead);
  const Ino ino = inode->ino;
  refreshed_.wait([&] {
    const KernelSize* info = d_.opens.kernel_size(ino);
    return !info || !info->refreshing_;
  });
  if (is_current(ino)) return true;
  doubt(ino, inode->size());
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

// The size is never kCurrent afterwards, because it can change without a release.
bool SizeRefresher::refresh(const Attr& attributes, Time asked_at) {
  const Ino ino = attributes.ino;
  refreshed_.wait([&] {
    const KernelSize* info = d_.opens.kernel_size(ino);
    return !info || !info->refreshing_;
  });
  KernelSize* info = d_.opens.kernel_size(ino);
  if (!info) return true;
  if (d_.cache.file_lock(ino) != LockMode::kNone) return false;
  doubt(ino, attributes.size);
  if (info->size_ == attributes.size) {
    info->asked_at_ = std::max(info->asked_at_, asked_at);
    return true;
  }
  // The reply to a later request has been here first. The kernel must not go back.
  if (asked_at < info->asked_at_ || rt::now() < info->retry_at_) return false;
  info->refreshing_ = true;
  info->size_ = attributes.size;
  info->asked_at_ = asked_at;
  taught_[ino] = attributes;
  const bool known = d_.kernel.teach_size(ino, attributes.size, rt::now() + kTimeout);
  taught_.erase(ino);
  refreshed_.notify_all();
  info = d_.opens.kernel_size(ino);
  if (!info) return true;
  info->refreshing_ = false;
  if (!known) info->set_unknown();
  return info->size_ == attributes.size;
}

Result<AttrReply> SizeRefresher::being_taught(Ino ino) const {
  const auto found = taught_.find(ino);
  if (found == taught_.end()) return Reason::kStale;
  return AttrReply{found->second};
}

void SizeRefresher::note_opened(Ino ino, std::optional<std::uint64_t> size) {
  doubt(ino, 0);
  std::uint64_t& known = d_.opens.kernel_size(ino)->size_;
  if (known == KernelSize::kCurrent) known = size.value_or(KernelSize::kUnknown);
}

void SizeRefresher::note_told(Ino ino, std::uint64_t size) {
  doubt(ino, size);
  if (KernelSize* info = d_.opens.kernel_size(ino); info && info->size_ != size)
    info->set_unknown();
}

void SizeRefresher::note_grown(Ino ino, std::uint64_t end) {
  KernelSize* info = d_.opens.kernel_size(ino);
  if (!info) return;
  if (info->refreshing_ || info->size_ >= KernelSize::kUnknown) return info->set_unknown();
  info->size_ = std::max(info->size_, end);
  info->asked_at_ = rt::now();
}

}  // namespace etcfs::fs
