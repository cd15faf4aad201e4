// Keeps the gauge of the newest metadata backup current, from the backup/ keys.
#pragma once

#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "rt/periodic.h"

namespace etcfs::cluster {

class BackupMonitor {
 public:
  BackupMonitor(meta::Kv& kv, const meta::Keys& keys);

 private:
  rt::Periodic task_;
};

}  // namespace etcfs::cluster
