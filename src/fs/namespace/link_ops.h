// LinkOps: removes and moves directory entries.
#pragma once

#include <string_view>

#include "fs/bodies/name_body.h"
#include "fs/kernel/coherence.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class LinkOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    NameBody& body;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    const NameBarrier::Deps& barriers;
    Router& router;
  };
  explicit LinkOps(const Deps& deps) : d_(deps) {}

  Result<void> unlink(const Caller& caller, Ino parent, std::string_view name);
  Result<void> rmdir(const Caller& caller, Ino parent, std::string_view name);
  Result<void> rename(const Caller& caller, const RenameRequest& asked);

 private:
  // `rename` is null unless the change is one.
  Result<void> change(const Caller& caller, const NameChange& change,
                      KernelCoherence::Rename* rename);
  Result<void> change_here(const Caller& caller, const NameChange& change,
                           KernelCoherence::Rename* rename);

  const Deps d_;
};

}  // namespace etcfs::fs
