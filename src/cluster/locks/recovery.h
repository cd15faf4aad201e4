// Resolves keys under this node's name that the table does not know. They come from transactions
// that etcd applied late, or from a previous process of this epoch. Such a record is harmless until
// a peer requests its family, so only requested families are examined.
#pragma once

#include <functional>
#include <unordered_set>

#include "cluster/locks/mirrors.h"
#include "cluster/locks/record_writer.h"

namespace etcfs::cluster::locks {

class Recovery {
 public:
  struct Deps {
    LockTable& table;
    LockStore& store;
    RecordWriter& writer;
    const RequestMirror& requests;
    Lifecycle& lifecycle;
    std::function<Result<void>(const LockNeed&)> acquire;
    std::function<void(Family)> check_revocation;
  };
  explicit Recovery(Deps deps) : d_(std::move(deps)) {}

  // One pass. Call it periodically: whatever fails is left to the next pass. Blocks.
  void audit();

 private:
  void delete_stray_requests();
  void repair(Family family);
  void start_reclaim(Family family);
  void reclaim(Family family);

  const Deps d_;
  std::unordered_set<Family> reclaimed_;  // nothing inherited remains, or reclaim() is running
};

}  // namespace etcfs::cluster::locks
