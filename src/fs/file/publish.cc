// What follows the flush: the part of a write set that is safely on the device becomes the file,
// the rest goes back to be written again.
#include <algorithm>
#include <cstring>
#include <utility>

#include "base/log.h"
#include "fs/file/file_io_impl.h"

namespace etcfs::fs {

using log::field;

namespace {

// Where data alone is synced, time and again, its times follow when they are so many times as old
// as unsynced data may become.
constexpr int kTimesWait = 10;

}  // namespace

void FileIo::Impl::publish(Part& part, bool data_only) {
  if (!part.set) return;
  WriteSet& set = *std::exchange(part.set, nullptr);
  part.result = d.stream.wait_room();
  if (!part.result) return committer.abort(part.inode, set);
  part.result = committer.commit(part.inode, set, data_only ? kTimesWait * d.dirty_age : Nanos(0));
}

}  // namespace etcfs::fs
