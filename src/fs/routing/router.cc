#include "fs/routing/router.h"

#include <fcntl.h>
#include <sys/stat.h>

namespace etcfs::fs {

Router::Operation Router::of_change(const NameChange& change) {
  using What = NameChange::What;
  const Ino parent = change.place.parent;
  if (change.whiteout || change.place.name.empty()) return {parent, Use::kLock};
  if (change.what == What::kRmdir) return {parent, Use::kRmdir};
  if (change.what == What::kMake && S_ISDIR(change.inode.mode)) return {parent, Use::kMkdir};
  if (change.what == What::kLink && change.file.family() != parent.family())
    return {.ino = parent, .use = Use::kChange, .linked = change.file};
  return {parent, Use::kChange, change.target.parent != parent ? change.target.parent : Ino{}};
}

// A descriptor that can read needs the file's lock. Its pages do, and without pages the kernel
// would end an asynchronous read at the size that it has cached.
Router::Operation Router::of_open(Ino ino, int open_flags) {
  if ((open_flags & (O_ACCMODE | kOpenForExec | O_TRUNC)) == O_WRONLY) return {ino, Use::kRead};
  return {ino, writes(open_flags) ? Use::kBorrow : Use::kLoan};
}

// The kernel may split a cached append, and only the lock keeps the parts together.
Router::Operation Router::of_write(Ino ino, const WriteRequest& write, bool direct) {
  const bool needs_lock =
      write.data.size() > forward::kMaxTransferBytes || write.mapped || (write.append && !direct);
  return {.ino = ino, .use = needs_lock ? Use::kStream : Use::kWrite, .appends = write.append};
}

// After a forwarded append the kernel does not know where the file ends, so a mapping of the new
// bytes would raise SIGBUS. A reader may appear between two attempts.
bool Router::appends_beside_reader(const Operation& operation) const {
  return operation.appends && d_.calls.opens.has_readers(operation.ino);
}

// Each forwarded write waits for a commit, whereas a loan covers all that follow.
cluster::Sharing::Operation Router::record(Operation& operation) {
  if (const cluster::FamilyHistory* history = d_.sharing.find(operation.ino.family())) {
    if (operation.use == Use::kWrite && (appends_beside_reader(operation) ||
                                         d_.sharing.policy().should_borrow(*history, rt::now())))
      operation.use = Use::kStream;
    const bool exclusive = is_exclusive(operation.use);
    for (const Ino ino : {operation.ino, operation.other})
      d_.services.note_own_access(ino, exclusive);
  }
  const Ino second = operation.linked != Ino{} ? operation.linked : operation.other;
  return {d_.sharing, operation.ino.family(), second.family(), operation.use};
}

void Router::note_wait(const Operation& operation, Time begin) {
  for (const Ino ino : {operation.ino, operation.other})
    if (ino != Ino{}) d_.sharing.note_wait(ino.family(), begin);
}

// With a part of a file's lock, the node borrows the rest.
bool Router::has_lock(Ino ino, bool exclusive) const {
  const LockModes& usable = d_.locks.usable(ino.family());
  if (!ino.is_directory()) return usable.files.at(ino.index()) != LockMode::kNone;
  return meta::covers(usable.names, exclusive ? LockMode::kExclusive : LockMode::kShared);
}

// Of two serving nodes, the one with the lower name takes the other's directory over.
std::shared_ptr<forward::Route> Router::choose(const Operation& operation) const {
  if (operation.use >= Use::kLoan || appends_beside_reader(operation)) return nullptr;
  std::shared_ptr<forward::Route> route;
  for (const Ino ino : {operation.ino, operation.other}) {
    std::shared_ptr<forward::Route> found = d_.routes.find(ino.family());
    if (!found || has_lock(ino, changes_directory(operation.use))) continue;
    if (!route || found->server.node < route->server.node) route = std::move(found);
  }
  return route;
}

}  // namespace etcfs::fs
