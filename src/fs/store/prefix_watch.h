// PrefixWatch: watches the keys under a prefix, and starts again when the watch is lost.
#pragma once

#include <memory>

#include "fs/store/record_reader.h"

namespace etcfs::fs {

class PrefixWatch {
 public:
  using OnEvent = std::function<void(const meta::WatchEvent&)>;  // must not block

  PrefixWatch(meta::Kv& kv, const RecordReader& reader, Lifecycle& lifecycle, std::string prefix,
              OnEvent on_event)
      : kv_(kv),
        reader_(reader),
        lifecycle_(lifecycle),
        prefix_(std::move(prefix)),
        on_event_(std::move(on_event)) {}

  // True at first, and once events may have been missed. That also wakes the background fibers.
  bool lost() const { return lost_; }

  // The caller reads the keys afterwards. Blocks while etcd is unreachable.
  Result<void> restart() {
    const auto deliver = [this](const meta::WatchBatch& batch) {
      for (const meta::WatchEvent& event : batch.events) on_event_(event);
      if (!batch.events.empty()) lifecycle_.wake_workers();
    };
    const auto on_lost = [this] {
      lost_ = true;
      lifecycle_.wake_workers();
    };
    for (watch_.reset(); !watch_;) {
      ETCFS_CHECK(reader_.may_wait());
      auto started =
          kv_.watch(prefix_, meta::prefix_end(prefix_), {}, deliver, on_lost, rt::now() + kTimeout);
      if (started)
        watch_ = std::move(*started);
      else
        rt::sleep_for(kPause);
    }
    lost_ = false;
    return {};
  }

 private:
  static constexpr Nanos kTimeout = 5s, kPause = 100ms;

  meta::Kv& kv_;
  const RecordReader& reader_;
  Lifecycle& lifecycle_;
  const std::string prefix_;
  const OnEvent on_event_;
  std::unique_ptr<meta::Watch> watch_;
  bool lost_ = true;
};

}  // namespace etcfs::fs
