// What can be wrong with a node that still runs, and the interface of the classes that notice it.
#pragma once

#include <string_view>

#include "base/units.h"

namespace etcfs::cluster {

enum class Trouble {
  kNone,
  kEtcdSlow,     // heartbeats are not acknowledged in time
  kEtcdStalled,  // they are, but large messages or watch events do not arrive
  kDeviceFailing,
  kDeviceHanging,
};

// The name in heartbeats, reports and metrics. Empty for kNone.
constexpr std::string_view trouble_name(Trouble trouble) {
  switch (trouble) {
    case Trouble::kEtcdSlow:
      return "etcd-slow";
    case Trouble::kEtcdStalled:
      return "etcd-stalled";
    case Trouble::kDeviceFailing:
      return "device-failing";
    case Trouble::kDeviceHanging:
      return "device-hanging";
    case Trouble::kNone:
      break;
  }
  return "";
}

// With a longer round trip to etcd, a node is suspended again almost as soon as it has resumed.
constexpr Nanos longest_round_trip(Nanos ttl) { return ttl * 3 / 5; }

struct Symptom {
  Trouble trouble = Trouble::kNone;
  Time since = Time::max();
  bool spares_reads = false;
  explicit operator bool() const { return trouble != Trouble::kNone; }
};

// Observes the requests to one dependency of the node.
class HealthSensor {
 public:
  virtual ~HealthSensor() = default;
  virtual Symptom symptom() const = 0;
  virtual bool needs_probe() const = 0;
  virtual bool probes_writes() const { return true; }
  // Sends requests whose outcome sets or clears the symptom. Blocks.
  virtual void probe() = 0;
};

}  // namespace etcfs::cluster
