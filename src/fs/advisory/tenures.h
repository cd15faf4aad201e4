// Tenures: this node's part in the tenures of lock masters (docs/architecture/lock-masters.md). It
// knows the members of a tenure, and nothing of the lists.
//
// - A client's record commits before its first request, and only while the tenure is open.
// - A member deletes its record only after it has stored what it keeps in memory.
// - The master serves only while no member can have been fenced.
// - Any node may end a tenure, and every failure does.
// All writes are steps of the commit stream, so none can arrive late, even after a restart.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <vector>

#include "base/memory_file.h"
#include "cluster/membership.h"
#include "fs/lifecycle/lifecycle.h"
#include "meta/commit_stream.h"
#include "meta/schema/lock_master.h"
#include "peer/channel.h"
#include "peer/slow_peers.h"

namespace etcfs::fs {

inline peer::PeerId master_of(const meta::TenureId& tenure) { return {tenure.node, tenure.epoch}; }

class Tenures {
 public:
  using Id = meta::TenureId;
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    peer::Channel& channel;
    MemoryFile* memory;  // may be null
    Lifecycle& lifecycle;
    std::uint64_t generation;
  };
  struct Lists {
    std::function<bool()> maintain;  // every kCourtesy as master; false ends the tenure
    std::function<Result<void>(const Id&)> store;  // once the tenure has ended; blocks
    std::function<void(Ino)> wanted;               // a node has ended a tenure to get this list
  };
  // etcd had no later revision than this at the time `started`.
  struct Read {
    Time started = Time::min();
    Revision revision;
  };

  Tenures(const Deps& deps, Lists lists) : d_(deps), lists_(std::move(lists)) {}
  void start();  // ends the tenures that a predecessor of this process took part in
  void stop();   // after this node's served lists are stored
  // Fails once the node is fenced or the shutdown has begun.
  Result<void> may_wait() const;

  // As master. None of these blocks.
  std::optional<Id> open();  // empty while the last tenure is ending
  bool is_own(const Id& id) const { return own_ == id; }
  bool serving();  // ends the tenure if a lease has expired
  // Renews the sender's lease, and tells whether its request may be applied now.
  bool admit(const peer::Request& request, std::uint64_t tenure);
  const Read& last_read() const { return last_read_; }

  // As client.
  bool join(const Id& id);  // blocks
  bool joined(const Id& id) const;
  // Blocks. kRefused also stands for a missing reply, after which the call may still be applied.
  meta::LockReply call(const peer::PeerId& peer, const meta::LockCall& call);

  // Has no effect unless this node is a member. Does not block.
  void end(const Id& id, Ino wanted = {});
  // Ends the tenure, and blocks until every live member has stored its entries. Returns the members
  // whose epoch ended first.
  Result<std::vector<peer::PeerId>> await_end(const Id& id, Ino wanted);

  void on_epoch_raised();
  void on_lost(const peer::PeerId& peer);

 private:
  enum class State { kJoining, kActive, kEnding };
  struct Part {
    State state = State::kJoining;
    bool registered = false;
  };
  struct Records {
    bool open = false;
    std::vector<peer::PeerId> members;
  };

  bool running() const { return !stopping_ && !d_.stream.fenced(); }
  bool alive(const peer::PeerId& peer) const;
  std::string key_of(const Id& id, const peer::PeerId& member) const;
  peer::PeerId self() const { return {d_.guard.node(), d_.guard.epoch()}; }
  bool is_open(const Id& id) const;
  StepNo put_if_open(const Id& id, const peer::PeerId& member, const meta::Tenure& value);

  void add_part(const Id& id, Part part);
  void attend(const Id& id);
  bool ping(const Id& id);
  bool enrol(const Id& id, Part& part);
  void leave(const Id& id);

  Result<void> refresh();  // blocks until `table_` is from a read that began after the call
  void follow_in_background();
  void follow();
  bool read_table();
  void note_record(const meta::KeyValue& record);
  void react_to_table(bool first);

  const Deps d_;
  const Lists lists_;
  std::map<Id, Part> parts_;
  std::optional<Id> own_;
  std::map<peer::PeerId, Time> leases_;  // of the clients of own_
  std::uint64_t opened_ = 0;
  peer::SlowPeers slow_masters_;

  std::map<Id, Records> table_;  // all records in etcd
  Read last_read_;
  std::uint64_t reads_started_ = 0, reads_done_ = 0, reads_wanted_ = 0;
  std::size_t waiters_ = 0;
  bool following_ = false, stale_ = false;
  bool tidied_ = false;  // the records of this node's earlier epochs are deleted
  bool stopping_ = false;
  rt::Condition changed_;
};

}  // namespace etcfs::fs
