#include "fs/forward/forwarded_call.h"

#include <fcntl.h>

#include <cstring>

#include "base/metrics.h"
#include "fs/bodies/listing_position.h"
#include "fs/file/attributes.h"
#include "fs/permissions/acl.h"

namespace etcfs::fs::forward {
namespace {

constexpr unsigned kMaxRaces = 3;

}  // namespace

// Only this node knows the marks of the changes that it has discarded.
bool ForwardedCall::is_routed() const {
  return route_ && !route_->dropped && !d_.opens.discarded().has_file_of(ino_.family()) &&
         (ino_.is_directory() || d_.cache.file_lock(ino_) == LockMode::kNone);
}

bool ForwardedCall::expect_entry() {
  if (is_routed()) expected_ = d_.registrations.expect(ino_.family());
  return expected_ != nullptr;
}

Forwarder::Outcome ForwardedCall::ask(Request request) {
  request.ino = ino_;
  return is_routed() ? d_.forwarder.ask(*route_, std::move(request)) : std::nullopt;
}

// --- Names

Forwarded<Entry> ForwardedCall::lookup(KernelCoherence::Lookup& request, std::string_view name) {
  if (!expect_entry()) return std::nullopt;
  if (const std::optional<Entry> entry = find_entry(request, name)) return *entry;
  expected_ = expected_elsewhere_ = nullptr;
  return std::nullopt;
}

std::optional<Entry> ForwardedCall::find_entry(KernelCoherence::Lookup& request,
                                               std::string_view name) {
  std::optional<Attr> found = find_leased(name);
  if (!found) found = find_attributes(name);
  if (!found) return std::nullopt;
  const Ino ino = found->ino;
  if (ino == Ino{}) return Entry{};
  // A race with a rename is decided under the lock; see FoundNames.
  auto others = request.other_names(ino);
  while (!others && request.wait()) others = request.other_names(ino);
  if (!others || !others->empty()) return std::nullopt;
  const bool described = found->mode != 0;
  if (ino.is_directory())
    found = subdirectory(*found);
  else if (!described)
    found = lock_found(ino);
  if (!found || !d_.lease.serving()) return std::nullopt;
  if (described) d_.registrations.note_told(ino, found->size);
  if (ino.family() != ino_.family()) d_.routes.note_found({ino_, name}, ino);
  return d_.kernel.reply_found(request, *found);
}

// A file that the kernel has been told of is still covered by the registration.
std::optional<Attr> ForwardedCall::find_leased(std::string_view name) {
  const meta::AttributeLease* lease = d_.leased.find(ino_, name);
  if (lease && lease->attributes.ino.family() != ino_.family()) {
    if (!expect_in(lease->attributes.ino.family())) return std::nullopt;
    lease = d_.leased.find(ino_, name);
  }
  if (!lease || !d_.registrations.told_size(lease->attributes.ino) || !d_.lease.serving() ||
      (lease->attributes.ino.family() != ino_.family() &&
       !expected_elsewhere_->covers(lease->attributes.ino.family())))
    return std::nullopt;
  metrics::add(metrics::Counter::kLeasedAnswers);
  return from_message(lease->attributes);
}

// Registers in another family of the same serving node, and returns its route.
std::shared_ptr<Route> ForwardedCall::expect_in(Family family) {
  const std::shared_ptr<Route> route = d_.routes.find(family);
  if (!route || route->server != route_->server || d_.opens.discarded().has_file_of(family))
    return nullptr;
  expected_elsewhere_ = d_.registrations.expect(family);
  return expected_elsewhere_ ? route : nullptr;
}

// Without a mode, the result has only the number. That is so for a file that this node has on loan,
// for one of a family that the serving node does not serve, and for most subdirectories.
std::optional<Attr> ForwardedCall::find_attributes(std::string_view name) {
  for (unsigned races = 0; races < kMaxRaces; ++races) {
    Request request{.kind = Kind::kLookup,
                    .name = std::string(name),
                    .borrows = d_.cache.borrows(ino_.family())};
    const std::shared_ptr<Route> home = expect_in(route_->home);
    const std::uint64_t grants = home ? home->grants.count() : 0;
    if (home) request.families = {home->family};
    const Forwarder::Outcome reply = ask(std::move(request));
    if (!reply) break;
    const Attr found = from_message(reply->attributes);
    const Family family = found.ino.family();
    if (found.ino.is_directory() && found.ino != Ino{} && reply->wanted == found.ino)
      return lock_found(found.ino);
    if (const InodeRef own =
            found.mode == 0 && family == ino_.family() ? d_.cache.find_locked(found.ino) : nullptr)
      return attributes_of(*own, d_.io);
    if (found.ino.is_directory() || family == ino_.family()) return found;
    if (found.mode != 0 && home && !home->dropped && !home->grants.include(found.ino, grants))
      return found;
    const std::shared_ptr<Route> route = d_.routes.find(family);
    if (std::exchange(route_->home, family) == family || !route || route->server != route_->server)
      return Attr{.ino = found.ino};
  }
  return std::nullopt;
}

// The name has led to the inode a moment ago. It may have been removed since.
std::optional<Attr> ForwardedCall::lock_found(Ino ino) {
  expected_ = expected_elsewhere_ = nullptr;  // the wait may be long, and would delay deletions
  const Result<InodeRef> inode = d_.runner.lock_inode(Access::kRead, ino, LockMode::kShared);
  if (!inode || (*inode)->rec().nlink == 0) return std::nullopt;
  return attributes_of(**inode, d_.io);
}

// A subdirectory belongs to another family; see LookupBody::inode_of().
std::optional<Attr> ForwardedCall::subdirectory(const Attr& found) {
  const Ino ino = found.ino;
  for (LookupBody::Unlocked unlocked{.wanted = ino}; !unlocked.suspect;) {
    if (const InodeRef locked = d_.cache.find_locked(ino)) return attributes_of(*locked, d_.io);
    if (unlocked.record || found.mode != 0) {
      const meta::Inode rec = unlocked.record ? unlocked.record->second : directory_record(found);
      d_.removed.note_unlocked(ino, rec);
      return Attr{.ino = ino, .mode = rec.mode, .uid = rec.uid, .gid = rec.gid, .nlink = 1};
    }
    if (!d_.lookups.fetch(unlocked)) break;
  }
  return std::nullopt;
}

// Such a handle leaves nothing in the kernel's cache, so it needs no lock.
Forwarded<OpenReply> ForwardedCall::opendir() {
  if (!is_routed() || !ino_.is_directory() || !d_.lease.serving()) return std::nullopt;
  return OpenReply{.handle = d_.opener.open_direct_listing(ino_)};
}

// The serving node gives the last entry the highest position, so the end needs no request.
Forwarded<void> ForwardedCall::readdir(std::uint64_t& offset, const DirFiller& fill) {
  while (is_routed() && !d_.opens.may_cache_listing(ino_)) {
    if (offset != 0 && ListingPosition::decode(offset).is_last()) return Result<void>{};
    const Forwarder::Outcome reply = ask({.kind = Kind::kList, .offset = offset});
    if (!reply || d_.opens.may_cache_listing(ino_)) break;
    if (reply->entries.empty()) return Result<void>{};
    for (const meta::ForwardedEntry& entry : reply->entries) {
      if (!fill({entry.name, entry.ino, static_cast<FileType>(entry.type), entry.next_offset}))
        return Result<void>{};
      offset = entry.next_offset;
    }
  }
  return std::nullopt;
}

// --- Attributes and data

// Most requests for a directory's attributes come from permission checks, which ignore the times.
Forwarder::Outcome ForwardedCall::ask_for_attributes() {
  Forwarder::Outcome reply = ask({.kind = Kind::kGetattr, .accepts_old_times = true});
  if (!reply || !reply->old_times || d_.kernel.only_checks_permissions()) return reply;
  return ask({.kind = Kind::kGetattr});
}

Forwarded<AttrReply> ForwardedCall::getattr() {
  for (unsigned races = 0; races < kMaxRaces && is_routed(); ++races) {
    // This node's own release may have left stale names, which the attributes would bring in reach.
    if (ino_.is_directory()) d_.kernel.wait_for_stale_names(ino_);
    const Time asked_at = rt::now();
    Attr attributes;
    if (const meta::AttributeLease* lease = d_.leased.find(ino_)) {
      metrics::add(metrics::Counter::kLeasedAnswers);
      attributes = from_message(lease->attributes);
    } else if (const Forwarder::Outcome reply = ask_for_attributes()) {
      attributes = from_message(reply->attributes);
    } else {
      break;
    }
    if (!d_.kernel.accept_forwarded(attributes, asked_at) || !d_.lease.serving()) continue;
    if (d_.registrations.told_size(ino_)) d_.registrations.note_told(ino_, attributes.size);
    return AttrReply{attributes};
  }
  return std::nullopt;
}

Forwarded<std::string> ForwardedCall::getxattr(std::string_view name) {
  if (!is_routed()) return std::nullopt;
  Forwarder::Outcome reply = Reply{};
  if (const meta::AttributeLease* lease = d_.leased.find(ino_);
      lease && !lease->has_xattrs && d_.lease.serving())
    metrics::add(metrics::Counter::kLeasedAnswers);
  else
    reply = ask({.kind = Kind::kGetxattr, .name = std::string(name)});
  if (!reply) return std::nullopt;
  if (is_acl_name(name)) d_.kernel.note_forwarded_acl(ino_);
  if (!reply->data) return Reason::kNoAttribute;
  return std::move(*reply->data);
}

Forwarded<OpenReply> ForwardedCall::open(const Caller& caller, int open_flags) {
  if (!expect_entry()) return std::nullopt;
  if (!ask({.kind = Kind::kOpen, .open_flags = open_flags})) {
    expected_.reset();
    return std::nullopt;
  }
  const OpenReply opened = open_handle(ino_, open_flags);
  d_.reply_cache.record(caller, ino_, opened.handle);
  return opened;
}

// Other nodes may have the file open, so a descriptor that only writes bypasses the page cache.
OpenReply ForwardedCall::open_handle(Ino file, int open_flags) {
  OpenReply opened{.keep_cache = true, .direct_io = true};
  if ((open_flags & O_ACCMODE) == O_WRONLY)
    opened.handle = d_.opens.open(file, open_flags, /*directory=*/false, /*direct=*/true);
  else
    opened = d_.opener.open(file, open_flags, /*directory=*/false);
  d_.kernel.note_forwarded_open(file, d_.registrations.told_size(file));
  return opened;
}

Forwarded<ReadReply> ForwardedCall::read(std::uint64_t offset, std::size_t size) {
  const Forwarder::Outcome reply = ask({.kind = Kind::kRead, .offset = offset, .size = size});
  if (!reply || !reply->data || reply->data->size() > size) return std::nullopt;
  d_.kernel.break_leases(ino_, /*writes=*/true);  // no release of this node will
  const std::string& data = *reply->data;
  ReadReply out;
  if (data.empty()) return out;
  block::Buffer& copy =
      out.owned.emplace_back(block::Buffer::allocate(blocks_of(data.size()) * kBlockBytes));
  std::memcpy(copy.data(), data.data(), data.size());
  out.pieces.emplace_back(copy.data(), data.size());
  return out;
}

}  // namespace etcfs::fs::forward
