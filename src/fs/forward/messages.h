// Sends the messages of meta/schema/forwarding.h, and converts their parts.
#pragma once

#include <optional>

#include "fs/types.h"
#include "meta/schema/forwarding.h"
#include "peer/channel.h"

namespace etcfs::fs::forward {

using Request = meta::ForwardRequest;
using Reply = meta::ForwardReply;
using Kind = Request::Kind;
using Verdict = Reply::Verdict;

// One attempt. Blocks for at most `timeout`. A request that was not sent gets kNotServed.
Reply send(peer::Channel& channel, const peer::PeerId& to, const Request& request, Nanos timeout);

meta::ForwardedAttributes to_message(const Attr& attributes);
Attr from_message(const meta::ForwardedAttributes& attributes);

meta::ForwardedCaller to_message(const Identity& who);  // reads the credentials
std::optional<Credentials> credentials_of(const meta::ForwardedCaller& caller);

}  // namespace etcfs::fs::forward
