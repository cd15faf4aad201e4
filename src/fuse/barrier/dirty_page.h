// DirtyPage makes the first page of a block device dirty, and clean again.
//
// Both steps can wait for a writeback that this process has yet to answer. So can opening and
// closing the device, whose lock sync(2) holds. A thread with files of its own does all of these.
#pragma once

#include <sys/types.h>

#include <chrono>
#include <memory>
#include <string>

namespace etcfs::fuse {

class DirtyPage {
 public:
  // `content` is what the device holds already. A device that holds anything else stays unchanged.
  DirtyPage(dev_t device, std::string content);
  ~DirtyPage();  // does not wait for a step in progress
  DirtyPage(const DirtyPage&) = delete;
  DirtyPage& operator=(const DirtyPage&) = delete;

  // Each blocks the thread until the step has ended or the time is over. The step continues.
  void make_dirty(std::chrono::milliseconds patience);
  void write_back(std::chrono::milliseconds patience);
  bool can_be_made_dirty() const;  // the last attempt has neither failed nor is it overdue

 private:
  struct Shared;
  const std::shared_ptr<Shared> shared_;
};

}  // namespace etcfs::fuse
