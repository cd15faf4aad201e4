// The commands. Each prints to context.out, one plain line to context.err when it fails, and
// returns the exit status. All block.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "ctl/session.h"
#include "meta/schema/records.h"

namespace etcfs::ctl {

struct MkfsOptions {
  std::string device;
  std::optional<std::uint64_t> arena_bytes;
  meta::Overwrite overwrite = meta::Overwrite::kRedirect;
  bool no_features = false;  // nodes of release 0.1 can mount it
  bool no_checksums = false;
  bool prefer_pr = false;
  std::string uuid;  // 16 bytes; empty: a random one
  bool force = false;
  bool foreign = false;                 // also what this etcd does not know
  bool insecure_etcd = false;           // accept one that any host on the network can write
  Nanos ttl = std::chrono::seconds(3);  // of the nodes: so long a living one may seem dead
};
int mkfs(const Context& context, const MkfsOptions& options);

struct CheckOptions {
  std::string device;          // to compare its size; empty: not looked at
  std::uint64_t most = 1'000;  // findings printed; JSON has them all
};
// 0 clean, 1 findings, 2 could not read.
int check(const Context& context, const CheckOptions& options);
inline constexpr int kCheckFindings = 1, kCheckUnreadable = 2;

// These three ask a mount on this machine, not etcd.
struct DefragOptions {
  std::vector<std::string> paths;  // files, or directories with all that is below them
  std::uint64_t rate_bytes = 0;    // to be moved in a second, at most
  bool json = false;
};
int defrag(const DefragOptions& options, std::ostream& out, std::ostream& err);
struct EvacuateOptions {
  std::string mountpoint;
  unsigned percent = 25;  // arenas of which at most so much is used
  std::uint64_t rate_bytes = 0;
  bool json = false;
};
int evacuate(const EvacuateOptions& options, std::ostream& out, std::ostream& err);
int trim(const std::string& mountpoint, std::ostream& err);

int status(const Context& context);
int nodes(const Context& context);
int df(const Context& context);
int rescue(const Context& context);
int upgrade(const Context& context);
// file: an inode number, or a path from the root of the filesystem, or else a path on a local
// mount of it. With `on_mount` it is only the last.
int extents(const Context& context, const std::string& file, bool on_mount);

// The whole program: parses, runs, returns the exit status.
int run(int argc, const char* const* argv, std::ostream& out, std::ostream& err);

}  // namespace etcfs::ctl
