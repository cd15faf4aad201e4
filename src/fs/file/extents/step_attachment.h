// StepAttachment: keys that commit together with each transaction that publishes a file's data.
#pragma once

#include <cstdint>
#include <functional>

#include "meta/commit_stream.h"

namespace etcfs::fs {

struct StepAttachment {
  std::size_t ops = 0;  // at most, in one step
  // `size` is the file's after the step, and `last` says that no further step follows.
  std::function<void(meta::Step& step, std::uint64_t size, bool last)> add_to{};
};

}  // namespace etcfs::fs
