// DescriptorPipe: replica::Pipe over two file descriptors. Its functions block the thread.
#pragma once

#include "base/units.h"
#include "replica/mount.h"

namespace etcfs::ctl::replication {

class DescriptorPipe final : public replica::Pipe {
 public:
  // `peer` names the other side in messages. The caller owns the descriptors.
  DescriptorPipe(int input, int output, std::string peer, Nanos idle_timeout)
      : input_(input), output_(output), peer_(std::move(peer)), idle_timeout_(idle_timeout) {}

  Result<bool> write(std::string_view bytes) override;
  Result<std::size_t> read(std::span<char> into) override;
  const std::string& peer() const { return peer_; }

 private:
  Err silence() const;

  const int input_, output_;
  const std::string peer_;
  const Nanos idle_timeout_;
};

}  // namespace etcfs::ctl::replication
