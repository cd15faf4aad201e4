#include "base/assert.h"

#include <cstdio>
#include <cstdlib>

#include "base/log_queue.h"

namespace etcfs {
void assertion_failed(const char* what, const char* file, int line) {
  const std::string text = fmt::format("assertion failed: {} at {}:{}\n", what, file, line);
  if (!log::enqueue(text)) std::fputs(text.c_str(), stderr);
  log::drain_queue();
  std::abort();
}
}  // namespace etcfs
