// The decisions of `etcfsctl cluster` that need no I/O. Every failure has a message for the user.
#pragma once

#include <set>

#include "ctl/setup/messages.h"

namespace etcfs::ctl::setup {

// [USER@]HOST[=ADDRESS]. The result has no id, and an address only if the text has one.
Result<Host> parse_host(std::string_view text);
// `resolved` are the addresses of the host's name.
Result<std::string> choose_address(const std::set<std::string>& resolved, const Facts& facts);
Result<void> require_distinct(const std::vector<Host>& hosts);

// Makes further hosts members, those in `preferred` first, and demotes none.
Result<void> assign_members(Description& description, bool allow_two,
                            const std::set<std::string>& preferred = {});

// etcd's --snapshot-count. By default, 3.5 keeps 100,000 entries of its log, whatever their size.
inline constexpr std::uint64_t kSnapshotCount = 5000;

// The largest quota that a member on this host should have; 0 if it has too little room.
std::uint64_t fitting_quota(const Facts& facts, bool has_disk);

// Whether the other members have a quorum once this one has been removed.
Result<void> may_remove(const std::vector<Member>& members, const std::string& peer_url);
// Whether this one may be restarted or defragmented: the others are healthy, and a majority.
Result<void> may_interrupt(const std::vector<Member>& members, const std::string& peer_url,
                           bool allow_pause);
// etcd can neither skip a minor version nor go back to one.
Result<void> may_change_version(const std::string& running, const std::string& installed);
// Whether a member's file takes much of the quota, and is mostly free pages.
bool needs_defragmentation(const Member& member, std::uint64_t quota_bytes);

}  // namespace etcfs::ctl::setup
