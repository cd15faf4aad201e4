// What etcd knows of a filesystem without reading its tree: super, nodes, arenas, and how many
// inodes there are.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"
#include "cluster/dead_nodes/dead_space.h"
#include "ctl/session.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::ctl {

struct NodeInfo {
  NodeName name;
  // alive: its beat moved while we looked. silent: it holds its epoch, but did not beat.
  // fenced: its epoch was raised. left: it went in order (or was fenced and cleaned up).
  enum class State { kAlive, kSilent, kFenced, kLeft } state = State::kLeft;
  Epoch epoch;
  std::optional<meta::Beat> beat;
  std::optional<meta::Live> live;
  std::uint64_t arenas = 0;  // owned under the present epoch
  std::uint64_t quarantined =
      0;  // of earlier ones: nobody's until their writes are known to have ended
  std::optional<meta::Fence> fence;  // an agent is to end them, or is at it
  cluster::DeadSpace dead;
  // Its process renews the lease, or did until a few seconds ago, but cannot commit heartbeats.
  bool suspended() const { return watched && state == State::kSilent && live; }
  // Why it was unhealthy at its last heartbeat; empty: it was not.
  std::string trouble() const { return beat ? beat->trouble : ""; }
  bool watched = false;  // for long enough to see a heartbeat
};
// The nodes that are not known to be dead. The last node to die is never fenced, but its lease
// ends.
std::map<NodeName, Epoch> live_epochs(const std::vector<NodeInfo>& nodes);
std::string_view state_name(NodeInfo::State state);
// Lines about nodes whose space waits for something, for people; empty: there are none.
std::string quarantine_text(const Common& common, const std::vector<NodeInfo>& nodes);

struct SpaceInfo {
  std::uint64_t total_blocks = 0;  // that can hold file data
  std::uint64_t free_blocks = 0;
  std::uint64_t retained_blocks = 0;   // that only snapshots and clones keep; not free
  std::uint64_t available_blocks = 0;  // free, less the overwrite reserve and dead nodes' arenas
  std::uint64_t dead_node_bytes = 0;
  std::vector<meta::Arena> records;  // by arena number
  std::uint64_t arenas = 0, owned_arenas = 0;
  std::uint64_t freed_keys =
      0;  // lists of freed blocks that their arena's owner has not merged yet
};
// "; snapshots retain 1.0 GiB", or empty.
std::string retained_text(const SpaceInfo& space);

struct Overview {
  Revision revision;
  meta::Super super;
  std::vector<NodeInfo> nodes;  // by name
  SpaceInfo space;
  std::uint64_t inodes = 0;
  std::vector<std::string> damaged;  // keys of node and arena records that do not decode
};
// Names the damaged records, if any. Returns the exit status of a report.
int report_damage(const Context& context, const Overview& overview);

// kNotFound: no such filesystem. kCorrupt: `super` does not decode. Blocks for `look` to see whose
// beat moves; zero: everybody with a beat of the present epoch counts as silent.
Result<Overview> load_overview(meta::Kv& kv, const meta::Keys& keys, Nanos look, Time deadline);

}  // namespace etcfs::ctl
