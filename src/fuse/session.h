// Session: serves one FUSE mount. Requests are read by fibers that also run them: a fiber takes one
// request from the descriptor and handles it at once, so a request that need not wait costs no
// switch; when it must wait, another fiber goes on reading. Reading never waits for the cluster
// (design section 7).
//
// The descriptor is not cloned and not shared with a thread. The answer goes out in the moment in
// which fs returned, since the session's handlers do nothing in between.
//
// The session speaks the kernel's protocol itself (docs/decisions/0009-fuse-protocol.md).
//
// A fuseblk mount ends with DESTROY, for which umount(2) waits. The session reports the mount as
// gone and leaves that request unanswered: umount returns when the node has exited.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>

#include "base/result.h"
#include "fs/filesystem.h"
#include "rt/rt.h"

namespace etcfs::fuse {

enum class ReaddirPlus { kAlways, kAuto, kNever };

class EvictionGuard;
class LockHolders;
class RequestTracker;
class SyncBarrier;

struct SessionOptions {
  ReaddirPlus readdirplus = ReaddirPlus::kAlways;
  // As many as the kernel can count. Readers beyond it would lock pages of which this process knows
  // nothing, and which it may have to drop before it can answer any of the others.
  unsigned max_background = 65535;
  Nanos soft{0};  // not 0: a request that waits for the next Filesystem gives up after so long
  std::size_t idle_fibers = 32;  // more of them end instead of waiting for work
  MemoryFile* memory = nullptr;  // committed before each answer; keeps the INIT request
  int request_journal = -1;      // the file of the RequestJournal
  fs::LossLedger* losses = nullptr;
  RequestTracker* tracker = nullptr;
  LockHolders* holders = nullptr;
  EvictionGuard* evictions = nullptr;
  SyncBarrier* barrier = nullptr;    // if this kernel sends no SYNCFS
  bool asynchronous_release = true;  // false on fuseblk with some kernels
  std::size_t page_bytes = 4096;     // of this host
  bool local_locks = false;          // the kernel keeps advisory locks and sends no lock requests
  bool refuses_changes = false;      // with EROFS, also if the mount is made writable
  // Precedes a control request, for which the kernel does not check the mount's flags. Blocks.
  std::function<void()> before_control = [] {};
  unsigned die_one_in = 0;  // of tests: so many answers are prepared, and one not given any more
};

// What the kernel of this mount can do, known from its INIT request.
struct KernelFeatures {
  unsigned minor = 0;           // of protocol 7
  bool expire_entries = false;  // names can be expired without unmounting what is below
  bool killpriv_v2 = false;
  bool maps_direct = false;  // what is opened for direct I/O can be mapped shared
};

class Session {
 public:
  struct Counters {
    std::uint64_t requests = 0, reads = 0, empty_reads = 0, fibers = 0;
  };

  Session(rt::Runtime& runtime, fs::Filesystem& fs, SessionOptions options = {});
  ~Session();  // after stop(), or without start()

  // Serves the mount behind `fd`, an O_NONBLOCK descriptor of /dev/fuse, which it owns from here
  // on. `gone` runs once, on the runtime thread, when the kernel has ended the connection (umount,
  // abort); it must not block.
  void start(int fd, std::function<void()> gone);
  // Before start(), where another process has served this mount until now: its INIT request.
  void go_on(std::vector<std::byte> init);
  // Blocks until the kernel's INIT has been answered; false: the deadline came, or the mount is
  // gone.
  bool wait_ready(Time deadline);
  const KernelFeatures& kernel() const;
  // Starts what a SYNCFS request would, and reports the result to the barrier. Does not block.
  void sync_for_barrier();
  // From now on requests that have not begun are answered with this error.
  void refuse(Reason reason);
  // This node's epoch is over: requests are kept from now on, also those that end because of that,
  // and what mappings had made dirty is refused. The status of the filesystem and the root's
  // attributes are answered as they were last. Blocks until no handler uses the Filesystem any
  // more.
  void pause();
  void forget_filesystem();  // it is about to end
  // Another one takes its place, and gets what has been kept. With `fail_changes`, the kept
  // requests that would change something fail instead.
  void resume(fs::Filesystem& fs, bool fail_changes);
  // Until the unmount, all requests fail but those that pause() answers.
  void fail();
  bool is_closing(fs::Handle handle) const;  // its FLUSH or RELEASE is waiting
  // While true: the kernel has pages of an epoch that is over. They are being dropped, for which
  // READ and WRITE are served; those of pages that were dirtied through a mapping are refused
  // (EIO). Everything else waits, so that nobody gets a lock, or word of anything new, and then
  // reads what is old.
  void pages_are_stale(bool stale);
  // With false, umount(2) does not wait for the node's exit: DESTROY is answered, now or on
  // arrival.
  void hold_unmount(bool hold);
  // Reads no more, waits for the running handlers, closes the descriptor. Blocks.
  void stop();

  fs::MountSummary summary() const;  // in every state; does not block
  const Counters& counters() const;
  std::size_t under_way() const;  // requests

  struct Impl;

 private:
  std::unique_ptr<Impl> impl_;
};

}  // namespace etcfs::fuse
