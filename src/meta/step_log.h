// StepLog: the steps of the commit stream that have not committed, in the memory file, as a ring.
// Memory of this process and of the next: no compatibility is needed beyond MemoryFile's own check.
#pragma once

#include <cstdint>
#include <deque>
#include <utility>
#include <vector>

#include "base/memory_file.h"
#include "meta/commit_stream.h"

namespace etcfs::meta {

class StepLog final : public StepKeeper {
 public:
  explicit StepLog(MemoryFile& file)
      : file_(file) {  // nothing of an earlier stream counts any more
    file_.set(MemoryFile::kStepsBegin, 0);
    file_.set(MemoryFile::kStepsEnd, 0);
  }
  void appended(StepNo number, const Step& step) override;
  void sending() override { file_.commit(); }
  void committed(StepNo up_to) override;

 private:
  struct Standing {
    StepNo number;
    std::uint64_t end;
  };
  MemoryFile& file_;
  std::deque<Standing> standing_;
  std::uint64_t begin_ = 0, end_ = 0;  // positions; the place is the rest by the size of the ring
  std::vector<std::byte> encoded_;     // kept for its capacity
};

// What a predecessor had appended, in order. kCorrupt.
Result<std::vector<KeptStep>> kept_steps(const MemoryFile& file);

}  // namespace etcfs::meta
