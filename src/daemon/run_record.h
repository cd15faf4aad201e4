// What processes of a host must know of a node here: a file in /run/etcfs with "PID START" of its
// supervisor, whose life is the node's, and more lines where there is more to say. START is the
// time when it was started, in clock ticks: what a dead one has left means nobody.
#pragma once

#include <fstream>
#include <string>
#include <string_view>

namespace etcfs::daemon {

class RunRecord {
 public:
  RunRecord() = default;
  ~RunRecord();
  RunRecord(const RunRecord&) = delete;

  // Of a serving process. A failure is logged, and the record says nothing then.
  void make(const std::string& name);
  void find(const std::string& name);  // that a predecessor has made
  // Makes the record name our supervisor, if it has taken the mount over from another one.
  void adopt(const std::string& name);
  void add(std::string_view line);

  struct Supervisor {
    int pid = 0;
    int pidfd = -1;      // readable when it has ended; -1: there is none. The caller's to close
    std::ifstream rest;  // behind the first line's numbers, also what is added later
  };
  static Supervisor read(const std::string& name);
  // Is it there, and not the caller's own?
  static bool is_anothers(const std::string& name);

 private:
  int fd_ = -1;
};

}  // namespace etcfs::daemon
