// What outlives this process: descriptors, unpublished data, effects of requests under way, and
// which files have pages in the kernel. Written here and in file/kept.cc, taken up here by the next
// process.
#include <algorithm>

#include "base/log.h"
#include "fs/file/fanout.h"
#include "fs/impl.h"

namespace etcfs::fs {
namespace {
using Table = MemoryFile::Table;

}  // namespace

void Filesystem::drop_noted_pages() {
  impl_->inherited.invalidate_pages(impl_->copies.inherited());
}

}  // namespace etcfs::fs
