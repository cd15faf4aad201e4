#include "fs/namespace/link_ops.h"

namespace etcfs::fs {

Result<Entry> LinkOps::link(const Caller& caller, Ino ino, Ino new_parent,
                            std::string_view new_name) {
  ETCFS_CHECK(check_name(new_name));
  if (ino.is_directory()) return Reason::kPermission;
  NameBarrier barrier(d_.barriers);
  Entry entry;
  ETCFS_TRY(const StepNo step, d_.runner.run(Access::kCreate, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(const NamedInode linked, d_.body.link(a, ino, {new_parent, new_name}, barrier));
    d_.reply_cache.record(caller, ino);
    entry = d_.kernel.reply_entry(*linked.dir, *linked.entry, linked.inode);
    return linked.step;
  }));
  return d_.runner.finish(new_parent, step, entry);
}

Result<void> LinkOps::unlink(const Caller& caller, Ino parent, std::string_view name) {
  ETCFS_CHECK(check_name(name));
  forward::ForwardedCall call(d_.forwarding, parent, forward::Use::kChange);
  return call.run([&] { return call.unlink(caller, name); },
                  [&] { return unlink_here(caller, parent, name); });
}

Result<void> LinkOps::unlink_here(const Caller& caller, Ino parent, std::string_view name) {
  return remove(&EntryBody::unlink, caller, {parent, name});
}

Result<void> LinkOps::rmdir(const Caller& caller, Ino parent, std::string_view name) {
  return remove(&EntryBody::rmdir, caller, {parent, name});
}

Result<void> LinkOps::remove(Removal removal, const Caller& caller, Place place) {
  ETCFS_CHECK(check_name(place.name));
  ETCFS_TRY(const StepNo step, d_.runner.run_freeing(Access::kDelete, [&](Attempt& a) {
    const Result<StepNo> removed = (d_.body.*removal)(a, caller, place);
    if (removed) d_.reply_cache.record(caller, place.parent);
    return removed;
  }));
  return d_.runner.finish(place.parent, step);
}

Result<void> LinkOps::rename(const Caller& caller, const RenameRequest& asked) {
  ETCFS_CHECK(check_name(asked.from.name));
  ETCFS_CHECK(check_name(asked.to.name));
  KernelCoherence::Rename request(d_.kernel, caller.pid, asked);
  forward::ForwardedCall call(d_.forwarding, asked.from.parent,
                              forward::ForwardedCall::use_of_rename(asked));
  return call.run([&] { return call.rename(caller, request, asked); },
                  [&] { return rename_here(caller, request, asked); });
}

Result<void> LinkOps::rename_here(const Caller& caller, KernelCoherence::Rename& request,
                                  const RenameRequest& asked) {
  NameBarrier barrier(d_.barriers);
  for (;;) {
    const Result<StepNo> step =
        d_.runner.run_freeing(Access::kRewrite, [&](Attempt& a) -> Result<StepNo> {
          ETCFS_CHECK(request.admit());
          ETCFS_TRY(const Renamed renamed, d_.renames.rename(a, caller, asked, barrier));
          d_.reply_cache.record(caller, asked.to.parent);
          for (const Renamed::Move& move : renamed.moves)
            request.note_moved(*move.dir, move.name, move.source);
          return renamed.step;
        });
    if (step) {
      request.finish();
      return d_.runner.finish(asked.from.parent, *step);
    }
    if (step.error() != Reason::kWouldBlock) return step.error();
    if (!request.wait()) ETCFS_CHECK(barrier.flush_tree());
  }
}

}  // namespace etcfs::fs
