// WritebackScheduler decides which files are written back and when: by age, under memory or space
// pressure, and on sync. Small files share a round, and so their device requests and flush.
//
// It pins each file's lock for the round. The pin fails while the lock is being released; the
// release then flushes the file itself.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <vector>

#include "fs/file/writeback/writeback.h"

namespace etcfs::fs {

class WritebackScheduler {
 public:
  struct Deps {
    meta::CommitStream& stream;
    FileHost& host;
    WriteBuffer& buffer;
    Writeback& writeback;
    rt::Condition& work;  // the condition that `buffer` notifies
    Nanos max_dirty_age;
  };
  explicit WritebackScheduler(const Deps& deps) : d_(deps) {}

  void start(rt::Group& fibers);
  void stop();                           // the fibers end after their current round
  void expedite(const InodeRef& inode);  // starts the file's writeback now
  void expedite_all();                   // ignores the age of files for a short time

  // These functions block.
  // Waits until the buffer can take `bytes` more for this file, which the caller has pinned.
  Result<void> throttle(const InodeRef& inode, std::size_t bytes) {
    return d_.buffer.has_room(bytes) ? Result<void>() : wait_for_room(inode, bytes);
  }
  Result<void> flush_for_space(const SpaceAdmission::Writers& writers);
  Result<void> sync_all(std::optional<VolumeId> only = {});

 private:
  using Jobs = std::vector<Writeback::Job>;
  enum class Age { kExpired, kAny };

  bool is_being_released(InodeState& inode) const;
  bool under_pressure() const { return d_.buffer.half_full() || rt::now() < expedite_until_; }
  void background();
  Jobs pick_oldest(Age age, const std::function<bool(InodeState&)>& accept);
  Jobs pin_oldest(Age age);
  Jobs pin_expedited();
  void run_and_unpin(Jobs jobs, bool data_only);
  void write_released_family(Family family);
  Result<void> wait_for_room(const InodeRef& inode, std::size_t bytes);
  Result<void> sync_files(const std::vector<InodeRef>& files);
  Result<void> wait_until_clean(const InodeState& inode) const;

  const Deps d_;
  std::deque<InodeRef> expedited_;  // the files with an ExpediteMark
  Time expedite_until_{};
  bool stopped_ = false;
};

}  // namespace etcfs::fs
