#include "base/log.h"

#include <atomic>

#include "base/log_queue.h"
#include "base/text.h"

namespace etcfs::log {
namespace {
std::atomic<Level> threshold{Level::kInfo};
std::atomic<unsigned long> errors{0};
std::function<void(Level, const std::string&)>& sink() {
  static std::function<void(Level, const std::string&)> s;
  return s;
}
}  // namespace

void set_level(Level level) { threshold = level; }
bool enabled(Level level) { return level >= threshold.load(std::memory_order_relaxed); }
void set_sink(std::function<void(Level, const std::string&)> s) { sink() = std::move(s); }
unsigned long error_count() { return errors; }

void write(Level level, std::string_view message, std::initializer_list<Field> fields) {
  if (level == Level::kError) errors++;
  std::string line(message);
  for (const Field& f : fields) line += f.text;
  line = escape_controls(line);
  if (sink()) {
    sink()(level, line);
  } else {
    enqueue(stamped(level, line));
  }
}

}  // namespace etcfs::log
