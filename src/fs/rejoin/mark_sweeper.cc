#include "fs/rejoin/mark_sweeper.h"

#include "fs/durability/dependents.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kMarkSweepInterval = 1s, kBarSweepInterval = 10s;
constexpr std::size_t kMarksPerSweep = 32;

}  // namespace

void MarkSweeper::run() {
  for (Ino last; d_.lifecycle.sleep_for(kMarkSweepInterval);) {
    const std::vector<Ino> marked = d_.opens.discarded().after(last, kMarksPerSweep);
    last = marked.size() < kMarksPerSweep ? Ino{} : marked.back();
    // An open file without a name may still be linked.
    for (const Ino ino : marked)
      if (!d_.opens.open_by_user(ino) && is_deleted(ino)) d_.opens.accept_loss(ino);
    sweep_bars();
  }
}

void MarkSweeper::sweep_bars() {
  if (!d_.processes || d_.processes->dependents().empty() || rt::now() < next_bar_sweep_) return;
  const std::vector<ProcessRef> all = d_.processes->all();
  if (!all.empty()) d_.processes->dependents().sweep(all);
  next_bar_sweep_ = rt::now() + kBarSweepInterval;
}

bool MarkSweeper::is_deleted(Ino ino) const {
  const auto has_no_name = [&] {
    const auto reply = d_.reader.range({.key = d_.keys.inode(ino)});
    if (!reply || reply->kvs.empty()) return reply.has_value();
    const auto record = meta::decode_inode(reply->kvs[0].value);
    return record && record->nlink == 0;
  };
  // The inode's creation may be uncommitted at the first read.
  return has_no_name() && d_.stream.sync() && has_no_name();
}

}  // namespace etcfs::fs
