#include "sim/checks/error_log.h"

#include "base/log.h"

namespace etcfs::sim {
namespace {

// True if `line` is `message` followed by nothing or by " name=value" fields.
bool has_message(std::string_view line, std::string_view message) {
  if (!line.starts_with(message)) return false;
  line.remove_prefix(message.size());
  return line.empty() || (line.front() == ' ' && line.find('=') < line.find(' ', 1));
}

}  // namespace

ErrorLog::ErrorLog(rt::Runtime& runtime, bool verbose) {
  const Time begin = runtime.now();
  log::set_sink([this, &runtime, verbose, begin](log::Level level, const std::string& line) {
    if (level == log::Level::kError) record(line);
    if (verbose)
      fmt::print(stderr, "{:12.6f} {}\n",
                 std::chrono::duration<double>(runtime.now() - begin).count(), line);
  });
}

ErrorLog::~ErrorLog() { log::set_sink({}); }

void ErrorLog::allow(const std::string& message) { allowed_.insert(message); }

void ErrorLog::expect(const std::string& message) {
  allow(message);
  missing_.insert(message);
}

void ErrorLog::record(const std::string& line) {
  for (const std::string& message : allowed_) {
    if (!has_message(line, message)) continue;
    missing_.erase(message);
    return;
  }
  unexpected_ += "unexpected ERROR line: " + line + "\n";
}

std::string ErrorLog::violations() const {
  std::string text = unexpected_;
  for (const std::string& message : missing_) text += "missing ERROR line: " + message + "\n";
  return text;
}

}  // namespace etcfs::sim
