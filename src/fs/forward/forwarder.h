// Forwarder: sends this node's operations to the node that serves their family, and makes each
// change take effect once (docs/architecture/forwarding.md).
//
// A change names a tenure that has begun, and its receipt commits together with it. After an
// unknown outcome this node acquires the lock itself, which proves that the tenure and its commits
// are over, and reads the receipt. The change's id is journaled before it is sent, so that a
// restarted process does the same.
#pragma once

#include <bitset>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <vector>

#include "fs/forward/candidacy.h"
#include "fs/forward/leased_answers.h"
#include "fs/forward/messages.h"
#include "fs/forward/registrations.h"
#include "fs/forward/routes.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"

namespace etcfs::fs::forward {

class Forwarder {
 public:
  struct Deps {
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    peer::Channel& channel;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    const RecordReader& reader;
    ReplyCache& reply_cache;
    OperationRunner& runner;
    cluster::Sharing& sharing;
    const Candidacy& candidacy;
    Routes& routes;
    LeasedAnswers& leased;
    Registrations& registrations;
    std::uint64_t generation;
    Nanos request_lifetime;
  };
  explicit Forwarder(const Deps& deps) : d_(deps) {}

  // Empty: the operation has had no effect and never will, and the caller acquires the lock.
  using Outcome = std::optional<Reply>;

  // For a request that may be repeated. This node has had no lock of its inodes since the reply was
  // made, so the kernel knows nothing newer from it. Blocks briefly.
  Outcome ask(Route& route, Request request);

  // Whether a previous process has sent this request of the kernel. change() then needs no route.
  bool is_inherited(const Caller& caller) const {
    return !inherited_.empty() && inherited_.contains(caller.request);
  }
  // After an error the change may have taken effect. After success the caller records the result in
  // the reply cache before it blocks. A reply from a receipt has only the inode number and the
  // offset. `expected` lasts at least until the outcome is known. See Reply::wanted for `wanted`.
  // Blocks.
  Result<Outcome> change(Route* route, const Caller& caller, Request request,
                         Registrations::Expected& expected, Ino& wanted);

  // Blocks while a change whose caller has given up may still take effect. Otherwise it could land
  // after that caller's advisory locks have gone, or after a later read or write of its file.
  // Ino{} stands for all files. kTimeout on a soft mount.
  Result<void> await_abandoned(Ino file);
  bool has_abandoned(Ino file) const;

  // Follows the start of a restarted process, and precedes its requests.
  void inherit(const std::vector<Effect>& effects);
  void stop();
  std::uint64_t changes_sent() const { return serial_; }
  std::uint64_t changes_unanswered() const { return unanswered_; }

 private:
  using Slots = std::bitset<meta::kReceiptSlots>;
  // Keeps its slot until the caller has the outcome too, since a restart needs the receipt so long.
  struct Change {
    Change(Slots& busy, std::uint64_t number) : slots(busy), id(number) {
      slots.set(id % slots.size());
    }
    ~Change() { slots.reset(id % slots.size()); }
    Change(const Change&) = delete;

    Slots& slots;
    const std::uint64_t id;
    Ino ino;
    const rt::Fiber* caller = rt::Runtime::current().self();  // null once it has given up
    Registrations::Expected expected;
    std::optional<Result<Outcome>> outcome;
  };

  // Repeats the request while the verdict is kOtherTenure. With `is_current`, it also does so if
  // this node has had a lock of its inodes meanwhile.
  Reply send_patiently(Route& route, Request& request, bool is_current);
  bool commit_own_steps();
  std::shared_ptr<Change> begin_change(std::uint64_t id, Ino ino, Registrations::Expected expected);
  void end_change(const std::shared_ptr<Change>& change, Result<Outcome> outcome);
  Result<Outcome> resolve(const std::shared_ptr<Change>& change, const Request& request);
  Result<void> await_lock(Ino ino, LockMode mode);
  Result<Outcome> read_receipt(std::uint64_t id, Ino changed, Ino other);

  const Deps d_;
  Slots busy_slots_, used_slots_;
  std::uint64_t serial_ = 0, unanswered_ = 0;
  std::set<std::shared_ptr<Change>> changes_;  // whose outcome is not known yet
  rt::Condition ended_;
  std::map<std::uint64_t, std::uint64_t> inherited_;  // ids by the kernel's request number
  Registrations::Expected inherited_expected_;
  Time inherited_valid_until_{};
};

}  // namespace etcfs::fs::forward
