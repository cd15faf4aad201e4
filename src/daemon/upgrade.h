// Another version of the program under a running mount: SIGUSR2 to the supervisor. It kills the
// serving process, which may die at any instruction, and becomes the program that stands now where
// it was started from; that finds the descriptors in its environment and goes on.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "daemon/supervisor.h"

namespace etcfs::daemon {

// The uuid of the mounted filesystem, in hexadecimal.
std::string uuid_of(const Supervised& supervised);
// Whether this program can read the memory files.
bool has_our_layout(const Supervised& supervised);

class Program {
 public:
  Program(int argc, char** argv);  // before the working directory changes
  // False (and said so in the log): it is not there, has another layout of memory files, or refuses
  // our arguments or what its configuration file says now.
  bool can_replace_us(const Supervised& supervised) const;
  // Comes back only if it fails.
  void become(const Supervised& supervised, const std::string& mountpoint, const std::string& node,
              bool background) const;

 private:
  void run() const;  // in place of this program; comes back only if that fails
  std::string path_, directory_;
  std::vector<std::string> args_;
  mutable bool takes_proxies_ = false;  // the last can_replace_us() has asked for that
};

struct Continued {
  Supervised supervised;
  std::string mountpoint, node;
  bool background = false;
};
// What become() has left for us; nothing in an ordinary start. Enters the directory where the
// program was first started.
std::optional<Continued> continued();
// We have only been asked whether we could go on with these memory files: 0 if their layout is
// ours, else 1.
std::optional<int> asked_for_layout();
// In the same case: the mounted filesystem's uuid in hexadecimal. Release 0.1 passes none.
std::string mounted_uuid();

}  // namespace etcfs::daemon
