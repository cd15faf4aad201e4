// LinkOps: adds, removes and moves the directory entries of existing inodes.
#pragma once

#include <string_view>

#include "fs/bodies/entry_body.h"
#include "fs/bodies/rename_body.h"
#include "fs/forward/forwarded_call.h"
#include "fs/kernel/coherence.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"

namespace etcfs::fs {

class LinkOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    EntryBody& body;
    RenameBody& renames;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    const NameBarrier::Deps& barriers;
    const forward::ForwardedCall::Deps& forwarding;
  };
  explicit LinkOps(const Deps& deps) : d_(deps) {}

  Result<Entry> link(const Caller& caller, Ino ino, Ino new_parent, std::string_view new_name);
  Result<void> unlink(const Caller& caller, Ino parent, std::string_view name);
  Result<void> rmdir(const Caller& caller, Ino parent, std::string_view name);
  Result<void> rename(const Caller& caller, const RenameRequest& asked);

 private:
  Result<void> rename_here(const Caller& caller, KernelCoherence::Rename& request,
                           const RenameRequest& asked);
  Result<void> unlink_here(const Caller& caller, Ino parent, std::string_view name);
  using Removal = Result<StepNo> (EntryBody::*)(Attempt&, const Identity&, Place);
  Result<void> remove(Removal removal, const Caller& caller, Place place);

  const Deps d_;
};

}  // namespace etcfs::fs
