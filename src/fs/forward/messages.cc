#include "fs/forward/messages.h"

#include <sys/stat.h>

#include <array>
#include <cmath>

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

// The order is part of the format.
constexpr std::array kUsageFields{
    &cluster::Usage::time,     &cluster::Usage::waited,     &cluster::Usage::paused,
    &cluster::Usage::runs,     &cluster::Usage::requests,   &cluster::Usage::changes,
    &cluster::Usage::syncs,    &cluster::Usage::trips,      &cluster::Usage::commits,
    &cluster::Usage::locks,    &cluster::Usage::paired,     &cluster::Usage::exclusive,
    &cluster::Usage::streamed, &cluster::Usage::other_speed};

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

meta::Inode directory_record(const Attr& directory) {
  meta::Inode rec;
  rec.mode = directory.mode;
  rec.uid = directory.uid;
  rec.gid = directory.gid;
  rec.atime = directory.atime;
  rec.mtime = directory.mtime;
  rec.ctime = directory.ctime;
  rec.btime = directory.btime;
  return rec;
}

// The changes that release 0.3 forwards keep their kinds. A mknod is not among them.
Request to_request(const NameChange& change, Ino directory, bool opens) {
  using What = NameChange::What;
  Request out{.name = std::string(change.place.name), .new_name = std::string(change.target.name)};
  if (change.what == What::kMake) {
    out.kind = opens ? Kind::kCreate : Kind::kMake;
    out.mode = change.inode.mode;
    out.rdev = change.inode.rdev;
    out.data = change.inode.symlink;
  } else if (change.what == What::kLink) {
    out.kind = Kind::kLink;
    out.other = change.file;
  } else if (change.what == What::kRename) {
    out.no_replace = change.mode == RenameMode::kNoReplace;
    out.exchange = change.mode == RenameMode::kExchange;
    out.inward = change.place.parent != directory;
    out.other = out.inward ? change.place.parent : change.target.parent;
    out.kind = out.exchange || out.other != directory ? Kind::kMove : Kind::kRename;
  } else {
    out.kind = change.what == What::kRmdir ? Kind::kRmdir : Kind::kUnlink;
  }
  return out;
}

Result<NameChange> name_change_of(const Request& request) {
  using What = NameChange::What;
  NameChange out{.place = {request.ino, request.name}};
  if (request.kind == Kind::kCreate) {
    out.inode.mode = (request.mode & 07777) | S_IFREG;
  } else if (request.kind == Kind::kMake) {
    out.inode = {.mode = request.mode, .rdev = request.rdev, .symlink = request.data};
    ETCFS_CHECK(out.inode.check());
  } else if (request.kind == Kind::kLink) {
    if (request.other.is_directory()) return Reason::kInvalid;
    out.what = What::kLink;
    out.file = request.other;
  } else if (request.kind == Kind::kRename || request.kind == Kind::kMove) {
    out.what = What::kRename;
    out.target = {request.kind == Kind::kMove ? request.other : request.ino, request.new_name};
    if (request.inward) std::swap(out.place.parent, out.target.parent);
    if (request.no_replace) out.mode = RenameMode::kNoReplace;
    if (request.exchange) out.mode = RenameMode::kExchange;
  } else {
    out.what = request.kind == Kind::kRmdir ? What::kRmdir : What::kUnlink;
  }
  return out;
}

meta::ForwardedAttributeChange to_message(const SetAttr& set) {
  meta::ForwardedAttributeChange out{.mode = set.mode, .uid = set.uid, .gid = set.gid};
  if (set.atime) out.atime = {{set.atime->now, set.atime->time}};
  if (set.mtime) out.mtime = {{set.mtime->now, set.mtime->time}};
  if (set.ctime) out.ctime = {{.time = *set.ctime}};
  return out;
}

SetAttr from_message(const meta::ForwardedAttributeChange& change) {
  SetAttr out{.mode = change.mode, .uid = change.uid, .gid = change.gid};
  if (change.atime) out.atime = {{change.atime->now, change.atime->time}};
  if (change.mtime) out.mtime = {{change.mtime->now, change.mtime->time}};
  if (change.ctime) out.ctime = change.ctime->time;
  return out;
}

std::vector<float> to_message(const cluster::Usage& usage) {
  std::vector<float> values;
  values.reserve(kUsageFields.size());
  for (const auto field : kUsageFields) values.push_back(static_cast<float>(usage.*field));
  return values;
}

std::optional<cluster::Usage> usage_of(const std::vector<float>& values) {
  if (values.size() < kUsageFields.size()) return std::nullopt;
  cluster::Usage usage;
  for (std::size_t i = 0; i < kUsageFields.size(); ++i) {
    if (!std::isfinite(values[i]) || values[i] < 0) return std::nullopt;
    usage.*kUsageFields.at(i) = values[i];
  }
  return usage;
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
