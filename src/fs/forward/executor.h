// Executor: runs the bodies of the operations that other nodes have forwarded to this one
// (docs/architecture/forwarding.md).
//
// Each body runs within a tenure, and uses only families that this node serves, so at most it
// recalls a loan. A reply follows the commit of all that it shows or has changed. Any error is a
// refusal, after which the sender executes the operation itself and gets the error there. So is a
// long wait for the device, unless this node's own programs use the file.
#pragma once

#include <list>
#include <map>
#include <optional>
#include <set>
#include <string>

#include "fs/bodies/attribute_body.h"
#include "fs/bodies/data_body.h"
#include "fs/bodies/lookup_body.h"
#include "fs/bodies/name_body.h"
#include "fs/forward/lease_giver.h"

namespace etcfs::fs::forward {

class Executor {
 public:
  struct Deps {
    ForwardingCoherence& kernel;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    cluster::LockService& locks;
    FileIo& io;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    OpenFileTable& opens;
    OpenReferences& open_refs;
    OperationRunner& runner;
    OrphanReaper& reaper;
    const NameBarrier::Deps& barriers;
    LookupBody& lookups;
    DataBody& data;
    AttributeBody& attributes;
    NameBody& names;
    Services& services;
    LeaseGiver& leases;
  };

  // Blocks.
  static Reply execute(const Deps& deps, const peer::Request& from, const Request& request);

 private:
  // The sender must execute the operation.
  static constexpr Reason kNeedsLock = Reason::kNotSupported;

  Executor(const Deps& deps, const peer::Request& from, const Request& request,
           std::uint64_t tenure);

  // After an error, the request has had no effect.
  Result<Reply> dispatch();
  Result<Reply> lookup();
  Result<Reply> getattr();
  Result<Reply> getxattr();
  Result<Reply> open();
  Result<Reply> read();
  Result<Reply> write();
  Result<Reply> list();
  Result<Reply> change_names();
  Result<Reply> setattr();
  Result<Reply> reap();

  // Holds until the caller blocks: the tenure lasts, and no node has fenced the sender (I7).
  Result<void> admit() const;
  Result<void> admit(Attempt& a) const;  // begins each body
  bool may_use(Family family) const;     // the request names it
  Reason want(Ino ino);                  // refuses, and tells the sender to name its family
  Result<InodeRef> lock_inode();
  CommittedView::Permissions permissions_of(const InodeState& dir) const;
  Result<InodeRef> describe_entry(Attempt& a, const LookupBody::Found& found, Reply& reply);
  // Replies once the inode's present state and `step` have committed.
  Result<Reply> show(const InodeRef& inode, Reply reply, StepNo step = {});
  // Withdraws the file's forwarded writes, if possible, when the device fails or takes long.
  Result<void> flush(const InodeRef& pinned);
  template <class Body>
  auto limit_reads(Body body) -> decltype(body());

  Result<InodeRef> lock_for_write(KernelCoherence::Write& request);
  bool may_write_at(const InodeState& file, std::uint64_t offset, std::uint64_t expected) const;
  std::shared_ptr<WriteReceipt> accept_write(InodeState& file, std::uint64_t offset);
  std::optional<StepNo> store_write(const InodeRef& pinned, WriteReceipt& receipt);

  // For the body of a change of names.
  Result<void> begin_change(Attempt& a);
  Result<StepNo> apply(Attempt& a, const NameChange& change, NameBarrier& barrier, Reply& reply);
  Result<void> prepare_place(Attempt& a, const NameChange& change, Place place);
  Result<void> prepare_file(Attempt& a, Ino ino);
  Result<void> require_service(Attempt& a, Ino ino);
  Result<void> require_enclosure(Attempt& a, Ino directory);
  ForwardedChanges::Change& change_of(Family family);
  StepNo note_changed(StepNo step);
  Reply finish_change(StepNo step, Reply reply = {});
  std::string receipt_key() const;

  const Deps& d_;
  const peer::Request& from_;
  const Request& request_;
  const Family family_;
  const std::uint64_t tenure_;
  const std::optional<Credentials> credentials_;
  const Identity who_;
  Ino wanted_;
  std::set<Family> joined_;
  std::map<Family, std::shared_ptr<void>> enclosures_;  // at most one
  std::vector<ForwardedChanges::Change> changes_;       // one for each family
  std::list<ForwardedChanges::Scope> uncommitted_;
};

}  // namespace etcfs::fs::forward
