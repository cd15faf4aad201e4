// CostlyFileGauges publishes the files whose extents take the most room in etcd, while a quarter
// of its quota or more is in use.
#pragma once

#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "rt/periodic.h"

namespace etcfs::cluster {

class CostlyFileGauges {
 public:
  CostlyFileGauges(meta::Kv& kv, const meta::Keys& keys);
  ~CostlyFileGauges();

 private:
  void refresh();

  meta::Kv& kv_;
  const meta::Keys& keys_;
  Time due_{};
  rt::Periodic task_;
};

}  // namespace etcfs::cluster
