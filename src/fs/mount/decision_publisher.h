// DecisionPublisher: stores the node's decisions on how to share directories in etcd, for
// `etcfsctl locks`. Its fiber runs only while there are any. No public member blocks.
#pragma once

#include "cluster/membership.h"
#include "fs/forward/decisions.h"
#include "fs/store/guarded_writer.h"

namespace etcfs::fs {

class DecisionPublisher {
 public:
  struct Deps {
    const meta::Keys& keys;
    const meta::Guard& guard;
    const cluster::Membership& membership;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    const GuardedWriter& writer;
    forward::Decisions& decisions;
  };
  explicit DecisionPublisher(const Deps& deps) : d_(deps) {}

  void start();

 private:
  void run();
  Result<void> publish();

  const Deps d_;
  bool running_ = false, changed_ = false;
  bool published_ = false;  // etcd may have this node's record
};

}  // namespace etcfs::fs
