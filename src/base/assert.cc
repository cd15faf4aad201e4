#include "base/assert.h"

#include <cstdlib>

#include "base/log_queue.h"

namespace etcfs {
void assertion_failed(const char* what, const char* file, int line) {
  log::enqueue(fmt::format("assertion failed: {} at {}:{}\n", what, file, line));
  log::drain_queue();
  std::abort();
}
}  // namespace etcfs
