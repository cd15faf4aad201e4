// Router: the one place where an operation is either forwarded or executed on this node
// (docs/architecture/sharing.md). It also records each operation in the family's history. An
// operation that runs here borrows its files if another node serves the family, and otherwise
// acquires its locks.
#pragma once

#include "cluster/sharing/sharing.h"
#include "fs/forward/closed_files.h"
#include "fs/forward/forwarded_call.h"
#include "fs/forward/services.h"

namespace etcfs::fs {

using cluster::Use;

class Router {
 public:
  struct Deps {
    cluster::Sharing& sharing;
    const cluster::LockService& locks;
    const forward::Routes& routes;
    forward::Services& services;
    forward::ClosedFiles& closed_files;
    const forward::ForwardedCall::Deps& calls;
  };
  explicit Router(const Deps& deps) : d_(deps) {}

  // The other node's side of one operation. Its members return nothing if it has not run there.
  using Remote = forward::ForwardedCall;

  struct Operation {
    Ino ino;  // the inode, or the directory of the name
    Use use = Use::kRead;
    Ino other{};  // the target directory of a rename
    bool appends = false;
    Ino linked{};  // the file of a link, if it belongs to another family
  };
  static Operation of_change(const NameChange& change);
  static Operation of_open(Ino ino, int open_flags);
  static Operation of_write(Ino ino, const WriteRequest& write, bool direct);

  // `remote` takes a Remote. `local` returns kRerouted if its attempt has allowed that, and another
  // node has begun to serve the family during its wait for a lock. Blocks.
  template <class RunRemote, class RunLocal>
  auto run(Operation operation, RunRemote remote, RunLocal local) -> decltype(local()) {
    const cluster::Sharing::Operation recorded = record(operation);
    for (;;)
      if (auto result = execute(operation, remote, local);
          result || result.error() != Reason::kRerouted)
        return result;
  }
  // Returns kRerouted, for a caller whose operation can change during that wait.
  template <class RunRemote, class RunLocal>
  auto run_once(Operation operation, RunRemote remote, RunLocal local) -> decltype(local()) {
    const cluster::Sharing::Operation recorded = record(operation);
    return execute(operation, remote, local);
  }
  // For an operation that only this node can execute.
  template <class RunLocal>
  auto run_here(Operation operation, RunLocal local) -> decltype(local()) {
    const cluster::Sharing::Operation recorded = record(operation);
    return local();
  }
  // For background work, which the history omits.
  Remote remote(Ino ino) const { return Remote(d_.calls, ino, choose({ino})); }

  bool is_served(Family family) const {
    return d_.routes.find(family) || d_.calls.cache.forwarding().is_served(family);
  }
  // The file's size in the last reply of another node that the kernel has got.
  std::optional<std::uint64_t> told_size(Ino file) const {
    return d_.calls.registrations.told_size(file);
  }
  // See Forwarder::await_abandoned().
  Result<void> await_abandoned(Ino file = {}) { return d_.calls.forwarder.await_abandoned(file); }
  bool has_abandoned(Ino file) const { return d_.calls.forwarder.has_abandoned(file); }
  void note_last_writer_closed(Ino file) { d_.closed_files.add(file); }

 private:
  static constexpr unsigned kMaxRoutes = 3;

  template <class RunRemote, class RunLocal>
  auto execute(const Operation& operation, RunRemote& remote, RunLocal& local)
      -> decltype(local()) {
    for (unsigned attempt = 1;; ++attempt) {
      const std::shared_ptr<forward::Route> route = choose(operation);
      const Time begin = route ? rt::now() : Time{};
      Remote call(
          d_.calls,
          route && route->family != operation.ino.family() ? operation.other : operation.ino,
          route);
      auto reply = remote(call);
      if (route) note_wait(operation, begin);
      if (reply) return std::move(*reply);
      if (!route || !route->dropped || attempt >= kMaxRoutes || !choose(operation)) return local();
    }
  }
  cluster::Sharing::Operation record(Operation& operation);                  // may change the use
  std::shared_ptr<forward::Route> choose(const Operation& operation) const;  // null: this node
  bool appends_beside_reader(const Operation& operation) const;
  bool has_lock(Ino ino, bool exclusive) const;
  void note_wait(const Operation& operation, Time begin);

  const Deps d_;
};

}  // namespace etcfs::fs
