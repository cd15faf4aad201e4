#include "fs/core/core.h"

#include <sys/stat.h>

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "cluster/etcd_care.h"
#include "fs/impl.h"

namespace etcfs::fs {

Core::Core(Filesystem::Deps deps, FsOptions opts)
    : d(deps),
      options(opts),
      device(deps.device, deps.space),
      io({.kv = deps.kv,
          .keys = deps.keys,
          .stream = deps.stream,
          .space = deps.space,
          .device = device,
          .overwrite = deps.super.overwrite,
          .dirty_bytes = opts.dirty_bytes,
          .dirty_age = opts.dirty_age,
          .deadline = [this] { return d.membership.deadline(); },
          .wall_now = [] { return rt::Runtime::current().wall_now(); },
          .metadata_full = [this] { return d.etcd && d.etcd->full(); },
          .mark_in_place = [this](auto files) { return d.locks.mark_in_place(files); },
          .is_open = [this](Ino ino) { return opens.is_open(ino); },
          .memory = deps.memory,
          .many_pieces = opts.mover.many_pieces,
          .step_changes = opts.step_changes,
          .on_damaged_extents =
              [this](const std::string& key, Ino ino) {
                damage.report(key, "missing or invalid extents", ino);
              }}) {
  d.locks.set_client(lock_client);
  io.set_pin([this](InodeState& inode) { return this->cache.try_pin(inode); },
             [this](InodeState& inode) { this->cache.unpin(inode); });
}

Core::~Core() = default;

void Filesystem::answered(std::uint64_t request) {
  Impl& c = *impl_;
  c.reply_cache.reply_sent(request);
  RequestContext* context = RequestContext::current();
  if (!context) return;
  c.opens.reply_sent(*context);
  c.invalidator.reply_sent(*context);
}

}  // namespace etcfs::fs
