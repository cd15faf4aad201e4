// LookupOps: resolves names and file handles. A file handle (open_by_handle_at(2), NFS export) is
// the inode number, which is the same on all nodes and is never reused.
#pragma once

#include <string_view>

#include "fs/bodies/lookup_body.h"
#include "fs/kernel/coherence.h"
#include "fs/request/operation_runner.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class LookupOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    LookupBody& body;
    OperationRunner& runner;
    Router& router;
  };
  explicit LookupOps(const Deps& deps) : d_(deps) {}

  Result<Entry> lookup(const Caller& caller, Ino parent, std::string_view name);
  Result<Entry> lookup_handle(Ino ino);
  Result<Entry> lookup_parent(Ino directory);

 private:
  Result<Entry> lookup_here(KernelCoherence::Lookup& request, Ino parent, std::string_view name);
  const Deps d_;
};

}  // namespace etcfs::fs
