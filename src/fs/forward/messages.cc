#include "fs/forward/messages.h"

#include "rt/rt.h"

namespace etcfs::fs::forward {
namespace {

std::vector<std::uint32_t> flatten(const std::vector<IdRange>& ranges) {
  std::vector<std::uint32_t> out;
  for (const IdRange& range : ranges) out.insert(out.end(), {range.first, range.count});
  return out;
}

std::vector<IdRange> id_ranges(const std::vector<std::uint32_t>& pairs) {
  std::vector<IdRange> out;
  for (std::size_t i = 0; i + 1 < pairs.size(); i += 2) out.push_back({pairs[i], pairs[i + 1]});
  return out;
}

}  // namespace

Reply send(peer::Channel& channel, const peer::PeerId& to, const Request& request, Nanos timeout) {
  const peer::Reply reply =
      channel.call(to, peer::Service::kForwarding, meta::encode(request), rt::now() + timeout);
  if (reply.delivery == peer::Delivery::kNotSent) return {.verdict = Verdict::kNotServed};
  if (reply.delivery == peer::Delivery::kReplied) {
    if (Result<Reply> decoded = meta::decode_forward_reply(reply.payload))
      return std::move(*decoded);
  }
  return {.verdict = Verdict::kUnknown};
}

meta::ForwardedAttributes to_message(const Attr& a) {
  return {a.ino,       a.mode,  a.uid,
          a.gid,       a.nlink, a.size,
          a.blocks512, a.rdev,  {a.atime, a.mtime, a.ctime, a.btime}};
}

Attr from_message(const meta::ForwardedAttributes& a) {
  return {a.ino,       a.mode, a.uid,      a.gid,      a.nlink,    a.size,
          a.blocks512, a.rdev, a.times[0], a.times[1], a.times[2], a.times[3]};
}

meta::ForwardedCaller to_message(const Identity& who) {
  meta::ForwardedCaller out{.uid = who.uid, .gid = who.gid, .umask = who.umask};
  const Credentials* credentials = who.credentials();
  if (!credentials) return out;
  out.has_credentials = true;
  out.groups = credentials->groups;
  out.capabilities = credentials->capabilities;
  if (const auto& mapped = credentials->user_namespace) {
    out.in_user_namespace = true;
    out.uid_ranges = flatten(mapped->uids);
    out.gid_ranges = flatten(mapped->gids);
  }
  return out;
}

std::optional<Credentials> credentials_of(const meta::ForwardedCaller& caller) {
  if (!caller.has_credentials) return std::nullopt;
  Credentials out{.groups = caller.groups, .capabilities = caller.capabilities};
  if (caller.in_user_namespace)
    out.user_namespace = {id_ranges(caller.uid_ranges), id_ranges(caller.gid_ranges)};
  return out;
}

}  // namespace etcfs::fs::forward
