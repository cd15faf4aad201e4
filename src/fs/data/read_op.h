// ReadOp: serves READ, in order with overlapping requests and with lock releases.
#pragma once

#include <cstdint>

#include "fs/bodies/data_body.h"
#include "fs/kernel/coherence.h"
#include "fs/request/operation_runner.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class ReadOp {
 public:
  struct Deps {
    KernelCoherence& kernel;
    DataBody& body;
    OperationRunner& runner;
    Router& router;
  };
  explicit ReadOp(const Deps& deps) : d_(deps) {}

  Result<ReadReply> read(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                         bool direct);

 private:
  Result<ReadReply> read_here(Ino ino, Handle handle, std::uint64_t offset, std::size_t size,
                              bool direct);

  const Deps d_;
};

}  // namespace etcfs::fs
