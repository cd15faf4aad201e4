// What a command and the agent on a host exchange, as one line of JSON each. Later releases may add
// fields and steps; any other change needs a new kFormat.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "ctl/setup/description.h"

namespace etcfs::ctl::setup {

// In PEM. Each of the last two is a certificate with its key, so that one rename renews both.
struct Credentials {
  std::string ca, member, client;
};

// What a host remembers.
struct Installed {
  std::string host;  // its id; empty: it belongs to no cluster
  Description description;
  std::string started;  // the data directory in which its member has had a log
  bool backs_up = false;
  std::string guarded;  // the mount point that has the immutable flag and a mount unit
};

struct Facts {
  Installed installed;
  std::string ca;
  std::string boot_id;
  std::vector<std::string> addresses;
  std::string ssh_address;  // at which the command has reached it
  std::uint64_t memory_bytes = 0, free_bytes = 0;
  std::string etcd_version;  // of the package; empty if that is missing
  std::int64_t time = 0;
};

struct Member {
  std::string id;  // empty without a quorum
  std::string name, peer_url, client_url;
  bool learner = false, leader = false;
  bool healthy = false;  // it serves linearizable reads
  std::string version;   // empty: it does not reply
  std::uint64_t file_bytes = 0, used_bytes = 0;
  std::vector<std::string> alarms;
};

const Member* member_at(const std::vector<Member>& members, const std::string& peer_url);

struct Node {
  std::string name, state;
  bool runs = false;  // it has its lease
  std::uint64_t dead_bytes = 0;
};

// What a host finds in etcd.
struct Survey {
  std::string no_quorum;  // the error; empty if etcd works
  std::vector<Member> members;
  std::vector<Node> nodes;
  std::string uuid;  // of the filesystem, if there is one

  const Node* node(const std::string& name) const;
};

// Every step can be repeated.
enum class Step {
  kUnknown,
  kIdentify,
  kLock,
  kCheck,
  kSurvey,
  kStore,
  kInstall,
  kStartMember,
  kResumeMember,
  kJoinEtcd,
  kFormat,
  kMount,
  kActivate,
  kSync,
  kCheckUnused,
  kUnmount,
  kExpel,
  kUninstall,
  kLeave,
  kRestartMember,
  kDefragment,
  kDisarm,
  kStopMember,
  kCopyMember,
  kRestore,
  kMaintain,
  kLinger,
};

// A join file holds a request for kInstall.
struct Request {
  Step step = Step::kUnknown;
  Description description;  // the newest that the command knows
  std::string host;         // the id of the host that the step concerns
  Credentials credentials;
  std::vector<std::string> running;  // for kCheck: the ids of hosts that must be reachable
  std::uint64_t quota_bytes = 0;     // for kRestartMember; 0: that of the description
  bool allow_data = false, allow_pause = false;
  std::int64_t wait_s = 0;
  std::int64_t written = 0;  // of a join file, in Unix time
};

struct Reply {
  std::string error;
  std::vector<std::string> notes;  // for the user; from kCheck, the problems
  Description description;         // the newest that the host knows
  Facts facts;
  Survey survey;
  std::int64_t revision = 0;  // from kCopyMember: etcd's last one in the copy
};

// For Description, Installed, Request and Reply. The line has no single quotes and only ASCII, and
// no error quotes the text, which may hold keys.
template <class Message>
std::string encode(const Message& message);
template <class Message>
Result<Message> decode(std::string_view line);
bool is_message(std::string_view line);  // as opposed to the output of a login script

}  // namespace etcfs::ctl::setup
