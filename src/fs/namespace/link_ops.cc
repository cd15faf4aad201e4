#include "fs/namespace/link_ops.h"

namespace etcfs::fs {

Result<void> LinkOps::unlink(const Caller& caller, Ino parent, std::string_view name) {
  return change(caller, {.what = NameChange::What::kUnlink, .place = {parent, name}}, nullptr);
}

Result<void> LinkOps::rmdir(const Caller& caller, Ino parent, std::string_view name) {
  return change(caller, {.what = NameChange::What::kRmdir, .place = {parent, name}}, nullptr);
}

Result<void> LinkOps::rename(const Caller& caller, const RenameRequest& asked) {
  ETCFS_CHECK(check_name(asked.from.name));
  ETCFS_CHECK(check_name(asked.to.name));
  KernelCoherence::Rename request(d_.kernel, caller.pid, asked);
  return change(caller,
                {.what = NameChange::What::kRename,
                 .place = asked.from,
                 .target = asked.to,
                 .mode = asked.mode,
                 .whiteout = asked.whiteout},
                &request);
}

Result<void> LinkOps::change(const Caller& caller, const NameChange& change,
                             KernelCoherence::Rename* rename) {
  ETCFS_CHECK(check_name(change.place.name));
  return d_.router.run(
      Router::of_change(change),
      [&](Router::Remote& remote) { return remote.change_names(caller, change, rename); },
      [&] { return change_here(caller, change, rename); });
}

Result<void> LinkOps::change_here(const Caller& caller, const NameChange& change,
                                  KernelCoherence::Rename* rename) {
  NameBarrier barrier(d_.barriers);
  const auto body = [&](Attempt& a) -> Result<StepNo> {
    a.allow_rerouting();
    if (rename) ETCFS_CHECK(rename->admit());
    ETCFS_TRY(const ChangedNames changed, d_.body.apply(a, caller, change, barrier));
    d_.reply_cache.record(caller, rename ? change.target.parent : change.place.parent);
    for (const Renamed::Move& move : changed.renamed.moves)
      rename->note_moved(*move.dir, move.name, move.source);
    return changed.step;
  };
  for (;;) {
    const Result<StepNo> step = d_.runner.run_freeing(change.access(), body);
    if (step && rename) rename->finish();
    if (step) return d_.runner.finish(change.place.parent, *step);
    if (!rename || step.error() != Reason::kWouldBlock) return step.error();
    if (!rename->wait()) ETCFS_CHECK(barrier.flush_tree());
  }
}

}  // namespace etcfs::fs
