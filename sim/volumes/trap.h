// Trap: the faults that the volume workloads inject at an etcd transaction.
#pragma once

#include <array>

#include "base/log.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/cluster.h"
#include "sim/volumes/bed.h"

namespace etcfs::sim {

inline Nanos up_to(Nanos limit) {
  return Nanos(random_below(static_cast<std::uint64_t>(limit.count())));
}

enum class Fault {
  kCrashBefore,
  kCrashAfter,
  kRestartAfter,
  kRestartWithLateRequest,
  kLostReply,
  kLateRequest,
  kPause,
  kPartition,
  kCompaction,
  kPeerCrash,
  kPowerCut,
  kReadErrors,
  kWriteErrors,
  kFlushError,
};
inline constexpr std::array kFaultNames{
    "crash before", "crash after",     "restart after", "restart with a late request",
    "lost reply",   "late request",    "pause",         "partition",
    "compaction",   "crash of a peer", "power cut",     "read errors",
    "write errors", "a flush error"};

inline bool is_device_fault(Fault fault) { return fault >= Fault::kReadErrors; }

// Too few to lose data: a lock release gives up after two media errors.
inline DeviceErrors device_errors(Fault fault) {
  const auto times = 1 + static_cast<unsigned>(random_below(5));
  if (fault == Fault::kReadErrors) return {.reads = times};
  if (fault != Fault::kWriteErrors) return {.flushes = 1};
  return times < 4 ? DeviceErrors{.writes = 1}
                   : DeviceErrors{.writes = times, .error = Reason::kIo};
}

// Injects one fault at a later transaction of a host.
class Trap {
 public:
  Trap(VolumeBed& bed, Host& host, Host& peer, Fault fault, unsigned transaction)
      : bed_(bed),
        host_(host),
        peer_(peer),
        fault_(fault),
        left_(transaction),
        outside_(rt::Runtime::current(), "fault") {
    const bool after =
        fault == Fault::kCrashAfter || fault == Fault::kRestartAfter || fault == Fault::kPowerCut;
    (after ? host.after_write : host.before_write) = [this](const meta::Txn&) {
      if (left_ > 0 && --left_ == 0) inject();
    };
  }
  ~Trap() {
    host_.before_write = host_.after_write = {};
    outside_.kill();
  }
  Trap(const Trap&) = delete;
  Trap& operator=(const Trap&) = delete;

  // Disarms the trap, and waits for the end of its fault. Returns whether there was one.
  bool finish() {
    const bool injected = std::exchange(left_, 0) == 0;
    outside_.wait();
    if (failing_ != nullptr) failing_->fail_device({});
    return injected;
  }

 private:
  // Runs in the node's fiber that sends the transaction.
  void inject() {
    ETCFS_LOG_INFO("sim: fault", log::field("node", host_.name()),
                   log::field("kind", kFaultNames[static_cast<std::size_t>(fault_)]));
    if (is_device_fault(fault_)) {
      failing_ = random_below(3) == 0 ? &peer_ : &host_;
      return failing_->fail_device(device_errors(fault_));
    }
    if (fault_ == Fault::kLostReply) return host_.kv().fail_txn(1, SimFault::kLoseReply);
    if (fault_ == Fault::kLateRequest) return host_.kv().fail_txn(1, SimFault::kLate);
    outside_.spawn([this] { inject_from_outside(); });
    if (fault_ == Fault::kRestartWithLateRequest) return host_.kv().fail_txn(1, SimFault::kLate);
    rt::sleep_for(2us);
  }
  void inject_from_outside() {
    rt::sleep_for(1us);
    SimKvServer& etcd = bed_.cluster().etcd();
    const Nanos duration = random_below(3) == 0 ? up_to(2s) : 4s + up_to(6s);  // the TTL is 3 s
    switch (fault_) {
      case Fault::kCrashBefore:
      case Fault::kCrashAfter:
        return host_.crash_for(duration);
      case Fault::kPeerCrash:
        return peer_.crash_for(duration);
      case Fault::kPowerCut:
        return bed_.cut_power(duration);
      case Fault::kPause:
        if (host_.up()) host_.pause(duration);
        return rt::sleep_for(duration);
      case Fault::kPartition:
        if (host_.up()) host_.partition(duration);
        return;
      case Fault::kCompaction:
        (void)etcd.compact(etcd.revision());
        return;
      default:
        return host_.restart_process();
    }
  }

  VolumeBed& bed_;
  Host &host_, &peer_;
  const Fault fault_;
  Host* failing_ = nullptr;  // has device errors
  unsigned left_;
  rt::Group outside_;
};

}  // namespace etcfs::sim
