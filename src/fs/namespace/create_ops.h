// CreateOps: the operations that create an inode.
#pragma once

#include <cstdint>
#include <string_view>

#include "fs/bodies/entry_body.h"
#include "fs/data/handle_ops.h"
#include "fs/forward/forwarded_call.h"
#include "fs/kernel/coherence.h"

namespace etcfs::fs {

class CreateOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    EntryBody& body;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    FileOpener& opener;
    HandleOps& handle_ops;
    const forward::ForwardedCall::Deps& forwarding;
  };
  explicit CreateOps(const Deps& deps) : d_(deps) {}

  Result<Entry> mknod(const Caller& caller, Ino parent, std::string_view name, std::uint32_t mode,
                      std::uint64_t rdev);
  Result<Entry> mkdir(const Caller& caller, Ino parent, std::string_view name, std::uint32_t mode);
  Result<Entry> symlink(const Caller& caller, Ino parent, std::string_view name,
                        std::string_view target);
  Result<Created> create(const Caller& caller, Ino parent, std::string_view name,
                         std::uint32_t mode, int open_flags);
  Result<Created> tmpfile(const Caller& caller, Ino parent, std::uint32_t mode, int open_flags);

 private:
  Result<Created> create_here(const Caller& caller, Ino parent, std::string_view name,
                              std::uint32_t mode, int open_flags);
  Result<Entry> create_entry(const Caller& caller, Ino parent, std::string_view name,
                             const NewInode& what);
  Result<Created> create_and_open(const Caller& caller, Ino parent, std::string_view name,
                                  std::uint32_t mode, int open_flags);
  Result<Created> open_existing(const Caller& caller, Ino parent, std::string_view name,
                                int open_flags);

  const Deps d_;
};

}  // namespace etcfs::fs
