// MountRecords: writes a mount's files in /run/etcfs from a thread, in the order of the calls.
#pragma once

#include <future>
#include <memory>
#include <string>

#include "base/log.h"
#include "daemon/run_record.h"
#include "input/mounts.h"
#include "rt/worker.h"

namespace etcfs::daemon {

// `device` is the mount's MAJOR:MINOR. No method blocks.
class MountRecords {
 public:
  using Written = std::shared_future<void>;

  // The record's descriptor exists only in the thread.
  ~MountRecords() {
    worker_.submit([record = std::move(record_)]() mutable { record.reset(); });
  }

  // See RunRecord.
  void make(const std::string& device) { call(&RunRecord::make, device); }
  void find(const std::string& device) { call(&RunRecord::find, device); }
  void adopt(const std::string& device) { call(&RunRecord::adopt, device); }
  Written add(std::string_view line) { return call(&RunRecord::add, std::string(line)); }

  Written record_settings(const std::string& device, const input::MountSettings& settings) {
    return worker_.submit([device, settings] {
      if (!input::record_mount_settings(device, settings))
        ETCFS_LOG_WARN("cannot record the mount's settings in /run/etcfs");
    });
  }

 private:
  template <class Method>
  Written call(Method method, const std::string& text) {
    return worker_.submit([record = record_.get(), method, text] { (record->*method)(text); });
  }

  std::unique_ptr<RunRecord> record_ = std::make_unique<RunRecord>();
  rt::Worker worker_;
};

}  // namespace etcfs::daemon
