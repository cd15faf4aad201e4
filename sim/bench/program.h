// Program: one process of the simulated benchmark. Each system call sends the requests that Linux
// sends for it, unless the kernel's cache has the answer, and each request takes CPU time of its
// node.
#pragma once

#include <string>

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

// The one thread of a node's daemon.
class Cpu {
 public:
  void use(Nanos time);  // blocks

 private:
  Time busy_until_{};
};

// A name in a subdirectory of the root.
struct Path {
  std::string directory;  // may have several components
  std::string name;
};

class Program {
 public:
  // Its calls run in a fiber of `mount`. Any error ends the scenario.
  Program(Cluster& cluster, Mount& mount, Cpu& cpu, std::int32_t pid);

  File open(const Path& path, int flags);
  void write(const File& file, std::size_t bytes, bool append = false);
  void read(const File& file);
  void flock(const File& file);
  void close(const File& file);
  void put(const Path& path, std::size_t bytes);  // creates a file
  void stat(const Path& path);
  void touch(const Path& path);  // sets the times
  void link(const Path& from, const Path& to);
  void rename(const Path& from, const Path& to);
  void unlink(const Path& path);
  void mkdir(const Path& path);
  void rmdir(const Path& path);
  void list(const std::string& directory);

 private:
  template <class Body>
  auto request(const char* what, Body body);
  void attributes(Ino ino);
  void check_permissions(Ino directory, bool of_target);
  Ino walk(const std::string& directory);
  Ino find(Ino parent, const std::string& name);
  void take_entry(Ino parent, const std::string& name, const fs::Entry& entry);
  void remove(const Path& path, bool directory);
  void forget(Ino ino);

  Cluster& cluster_;
  Mount& mount_;
  SimKernelCache& kernel_;
  Cpu& cpu_;
  const fs::Caller caller_;
  bool locked_ = false;
};

}  // namespace etcfs::sim
