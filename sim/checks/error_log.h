// ErrorLog: collects the ERROR lines of one simulated run and reports the unexpected ones.
#pragma once

#include <set>
#include <string>

#include "rt/rt.h"

namespace etcfs::sim {

class ErrorLog {
 public:
  // Replaces the log sink until destruction. `verbose` prints every line with its simulated time.
  ErrorLog(rt::Runtime& runtime, bool verbose);
  ~ErrorLog();
  ErrorLog(const ErrorLog&) = delete;
  ErrorLog& operator=(const ErrorLog&) = delete;

  // These take a complete log message without its fields, and apply to later lines only.
  void allow(const std::string& message);   // the message may occur
  void expect(const std::string& message);  // the message must occur
  void forbid(const std::string& message) { allowed_.erase(message); }

  // Lists the unexpected and the missing lines. Empty if there are none.
  std::string violations() const;

 private:
  void record(const std::string& line);

  std::set<std::string> allowed_, missing_;
  std::string unexpected_;
};

}  // namespace etcfs::sim
