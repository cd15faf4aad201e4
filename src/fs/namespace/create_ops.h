// CreateOps: the operations that add a name to a directory.
#pragma once

#include <cstdint>
#include <string_view>

#include "fs/bodies/name_body.h"
#include "fs/data/handle_ops.h"
#include "fs/kernel/coherence.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class CreateOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    NameBody& body;
    const NameBarrier::Deps& barriers;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    FileOpener& opener;
    HandleOps& handle_ops;
    Router& router;
  };
  explicit CreateOps(const Deps& deps) : d_(deps) {}

  Result<Entry> mknod(const Caller& caller, Ino parent, std::string_view name, std::uint32_t mode,
                      std::uint64_t rdev);
  Result<Entry> mkdir(const Caller& caller, Ino parent, std::string_view name, std::uint32_t mode);
  Result<Entry> symlink(const Caller& caller, Ino parent, std::string_view name,
                        std::string_view target);
  Result<Created> create(const Caller& caller, Ino parent, std::string_view name,
                         std::uint32_t mode, int open_flags);
  Result<Entry> link(const Caller& caller, Ino ino, Ino new_parent, std::string_view new_name);
  Result<Created> tmpfile(const Caller& caller, Ino parent, std::uint32_t mode, int open_flags);

 private:
  Result<Entry> add_name(const Caller& caller, const NameChange& change);
  Result<Entry> add_name_here(const Caller& caller, const NameChange& change);
  Result<Created> create_here(const Caller& caller, const NameChange& change, int open_flags);
  Result<Created> create_and_open(const Caller& caller, const NameChange& change, int open_flags);
  Result<Created> open_existing(const Caller& caller, Ino parent, std::string_view name,
                                int open_flags);

  const Deps d_;
};

}  // namespace etcfs::fs
