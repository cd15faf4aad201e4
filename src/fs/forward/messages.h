// Sends the messages of meta/schema/forwarding.h, and converts their parts.
#pragma once

#include <optional>

#include "cluster/sharing/history.h"
#include "fs/bodies/name_body.h"
#include "fs/types.h"
#include "meta/schema/forwarding.h"
#include "peer/channel.h"

namespace etcfs::fs::forward {

using Request = meta::ForwardRequest;
using Reply = meta::ForwardReply;
using Kind = Request::Kind;
using Verdict = Reply::Verdict;

// Larger transfers need the file's lock.
inline constexpr std::uint64_t kMaxTransferBytes = 64 * kKiB;

// A time limit for something that takes several commits, which a slow etcd may double.
inline Nanos with_commits(Nanos limit, Nanos commit) {
  return limit + std::min(limit, limit * (commit / 1ms) / 50);
}

// One attempt. Blocks for at most `timeout`. A request that was not sent gets kNotServed.
Reply send(peer::Channel& channel, const peer::PeerId& to, const Request& request, Nanos timeout);

meta::ForwardedAttributes to_message(const Attr& attributes);
Attr from_message(const meta::ForwardedAttributes& attributes);

meta::Inode directory_record(const Attr& directory);  // as far as the attributes tell

// `directory` is the one of the change's directories whose serving node gets the request.
// `opens`: the change creates a file and opens it.
Request to_request(const NameChange& change, Ino directory, bool opens);
Result<NameChange> name_change_of(const Request& request);  // refers to the request's strings

meta::ForwardedAttributeChange to_message(const SetAttr& set);
SetAttr from_message(const meta::ForwardedAttributeChange& change);

std::vector<float> to_message(const cluster::Usage& usage);
std::optional<cluster::Usage> usage_of(const std::vector<float>& values);

meta::ForwardedCaller to_message(const Identity& who);  // reads the credentials
std::optional<Credentials> credentials_of(const meta::ForwardedCaller& caller);

}  // namespace etcfs::fs::forward
