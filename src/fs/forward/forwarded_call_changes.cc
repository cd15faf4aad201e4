// The members of ForwardedCall that change something.
#include <sys/stat.h>

#include <algorithm>

#include "fs/file/attributes.h"
#include "fs/forward/forwarded_call.h"

namespace etcfs::fs::forward {
namespace {

using What = NameChange::What;

// A rename's other directory, and the families of its two files.
constexpr std::size_t kMaxFamilies = 3;

bool makes_file(const NameChange& change) {
  return change.what == What::kMake && !S_ISDIR(change.inode.mode);
}

}  // namespace

Result<Forwarder::Outcome> ForwardedCall::change(const Caller& caller, Request request) {
  request.ino = ino_;
  return d_.forwarder.change(is_routed() ? route_.get() : nullptr, caller, std::move(request),
                             expected_, wanted_);
}

// After a fence, the next epoch answers from the reply cache.
Result<void> ForwardedCall::finish(const Caller& caller, Ino ino, Handle handle,
                                   std::uint64_t value) {
  d_.reply_cache.record(caller, ino, handle, value);
  return d_.lease.wait();
}

// For a reply that comes from the receipt, or that a grant has overtaken. After ESTALE the kernel
// would repeat the change.
Result<Attr> ForwardedCall::current_attributes(Ino ino, LockMode mode) {
  const Result<InodeRef> locked =
      d_.runner.run(Access::kRead, [&](Attempt& a) { return a.inode_or_removed(ino, mode); });
  if (!locked) return locked.error() == Reason::kStale ? Reason::kIo : locked.error();
  return attributes_of(**locked, d_.io);
}

Forwarded<std::size_t> ForwardedCall::write(const Caller& caller, Handle handle,
                                            KernelCoherence::Write& request,
                                            const WriteRequest& write) {
  if (!may_send(caller)) return std::nullopt;
  request.before_wait();  // without the lock, the pages of a buffered write must not stay
  const auto* bytes = reinterpret_cast<const char*>(write.data.data());
  const Result<Forwarder::Outcome> outcome =
      change(caller, {.kind = Kind::kWrite,
                      .data = std::string(bytes, write.data.size()),
                      .offset = write.offset,
                      .append = write.append,
                      .clears_set_id = write.clears_set_id,
                      .caller = {.uid = caller.uid, .gid = caller.gid}});
  // A part may be missing, and nothing must build on that.
  if (!outcome && outcome.error() == Reason::kIo)
    d_.opens.note_discarded({ino_, Ino(ino_.family(), 0)});
  ETCFS_TRY(const Forwarder::Outcome reply, outcome);
  if (!reply) return std::nullopt;
  d_.kernel.after_sending(request, reply->offset);
  ETCFS_CHECK(finish(caller, ino_, handle, write.data.size()));
  return write.data.size();
}

Forwarded<AttrReply> ForwardedCall::setattr(const Caller& caller, const SetAttr& set) {
  if (!may_send(caller) || set.size || set.kill_suidgid) return std::nullopt;
  const ForwardingMarks::Change kernel_lock(d_.cache.forwarding(), ino_.family());
  ETCFS_TRY(const Forwarder::Outcome reply, change(caller, {.kind = Kind::kSetattr,
                                                            .caller = to_message(caller),
                                                            .attributes = to_message(set)}));
  if (!reply) return std::nullopt;
  ETCFS_CHECK(finish(caller, ino_));
  if (reply->attributes.mode != 0) return AttrReply{from_message(reply->attributes)};
  ETCFS_TRY(const Attr attributes, current_attributes(ino_));
  return AttrReply{attributes};
}

// --- Names

// A new name must not publish a file whose writeback fails, and only this node would know of that.
bool ForwardedCall::store_files(Family family) {
  const FamilyState* fam = d_.cache.find_family(family);
  if (!fam) return true;
  std::vector<Ino> dirty;
  for (const auto& [index, file] : fam->files.all())
    if (d_.io.is_dirty(*file)) dirty.push_back(file->ino);
  return std::ranges::all_of(dirty, [this](Ino ino) {
    const Result<InodeRef> file = d_.runner.regular_for_change(ino);
    if (!file) return file.error() == Reason::kStale;
    const Pin pin = d_.runner.pin(*file);
    return d_.io.flush(*file).has_value();
  });
}

// Lets the request use the family of an inode. False if this node had better execute the change.
bool ForwardedCall::prepare(const NameChange& change, Ino used, Request& request) {
  const Family family = used.family();
  if (used == Ino{} || family == ino_.family() || std::ranges::count(request.families, family) > 0)
    return true;
  if (request.families.size() == kMaxFamilies || d_.opens.discarded().has_file_of(family))
    return false;
  request.families.push_back(family);
  if (change.what == What::kRename && used.is_directory() && used != request.other) return false;
  if (change.what == What::kRename || change.what == What::kLink) return store_files(family);
  if (change.what != What::kRmdir) return true;
  // The release shares its commit with this node's last changes there.
  const FamilyState* victim = d_.cache.find_family(family);
  if (victim && !victim->names.entries().empty()) return false;
  const ForwardingMarks::Change kernel_lock(d_.cache.forwarding(), family);
  return d_.locks.release_now(family);
}

// The kernel will learn of a new file, so this node registers in its family first.
Result<Forwarder::Outcome> ForwardedCall::send_names(const Caller& caller, const NameChange& change,
                                                     bool opens) {
  if (!may_send(caller) ||
      (makes_file(change) && !d_.forwarder.is_inherited(caller) && !expect_entry()))
    return Forwarder::Outcome();
  Result<Forwarder::Outcome> reply = send_with_families(caller, change, opens);
  if (!reply || !*reply) expected_.reset();
  return reply;
}

Result<Forwarder::Outcome> ForwardedCall::send_with_families(const Caller& caller,
                                                             const NameChange& change, bool opens) {
  Request request = to_request(change, ino_, opens);
  request.caller = to_message(caller);
  const ForwardingMarks::Change kernel_lock(d_.cache.forwarding(), ino_.family());
  if (d_.forwarder.is_inherited(caller)) return this->change(caller, std::move(request));
  std::optional<ForwardingMarks::Change> other_lock;
  if (request.kind == Kind::kMove)
    other_lock.emplace(d_.cache.forwarding(), request.other.family());
  if ((change.what == What::kRename || change.what == What::kLink) && !store_files(ino_.family()))
    return Forwarder::Outcome();
  for (const Ino used :
       {request.other, d_.routes.take_found(change.place), d_.routes.take_found(change.target)})
    if (!(used != request.other && change.adds_name()) && !prepare(change, used, request))
      return Forwarder::Outcome();
  for (;;) {
    const std::size_t families = request.families.size();
    ETCFS_TRY(const Forwarder::Outcome reply, this->change(caller, request));
    if (reply || !prepare(change, wanted_, request) || request.families.size() == families)
      return reply;
  }
}

Forwarded<Created> ForwardedCall::create(const Caller& caller, const NameChange& change,
                                         int open_flags) {
  ETCFS_TRY(const Forwarder::Outcome reply, send_names(caller, change, /*opens=*/true));
  if (!reply) return std::nullopt;
  Result<Attr> file = from_message(reply->attributes);
  const Ino ino = file->ino;
  d_.registrations.note_told(ino, 0);
  const OpenReply opened = open_handle(ino, open_flags);
  if (const Result<void> done = finish(caller, ino, opened.handle); !done) {
    file = done.error();
  } else if (file->mode == 0 || (open_flags & O_ACCMODE) != O_WRONLY) {
    // A reader borrows the file. The return tells others that it is open, so they announce growth.
    const bool maps = may_map_writable(open_flags);
    file = current_attributes(ino, maps ? LockMode::kExclusive : LockMode::kShared);
    if (file) d_.kernel.note_forwarded_size(*file);
  }
  if (file) return Created{{ino, *file}, opened};
  if (file.error() != Reason::kFenced) (void)d_.opener.close(opened.handle);
  return file.error();
}

Forwarded<Entry> ForwardedCall::add_name(const Caller& caller, const NameChange& change) {
  const std::uint64_t grants = d_.leased.grants();
  ETCFS_TRY(const Forwarder::Outcome reply, send_names(caller, change));
  if (!reply) return std::nullopt;
  Attr made = from_message(reply->attributes);
  const Ino ino = made.ino;
  if (makes_file(change)) d_.registrations.note_told(ino, made.size);
  ETCFS_CHECK(finish(caller, ino));
  if (made.mode == 0 || (change.what == What::kLink && d_.leased.grants() != grants)) {
    const Result<Attr> current = current_attributes(ino);
    // Another node may have removed the inode already, unless it is open here. The change has taken
    // effect even so. The kernel replaces its inode if the type is another one.
    if (!current && (current.error() != Reason::kIo || d_.opens.is_open(ino)))
      return current.error();
    const std::uint32_t mode = change.what == What::kLink ? S_IFREG : change.inode.mode;
    made = current.value_or(made.mode != 0 ? made : Attr{.ino = ino, .mode = mode, .nlink = 1});
  }
  d_.kernel.note_forwarded_size(made);
  if (ino.is_directory() && !d_.cache.find_locked(ino)) {
    d_.removed.note_unlocked(ino, directory_record(made));
    // Nobody holds the new directory, and this node will probably fill it.
    const Family family = ino.family();
    (void)d_.locks.acquire_ahead({&family, 1}, cluster::whole_family());
    ETCFS_CHECK(d_.lease.wait());
  }
  return Entry{ino, made};
}

Forwarded<void> ForwardedCall::change_names(const Caller& caller, const NameChange& change,
                                            KernelCoherence::Rename* rename) {
  ETCFS_TRY(const Forwarder::Outcome reply, send_names(caller, change));
  if (!reply) return std::nullopt;
  d_.reply_cache.record(caller, ino_);
  while (rename && !rename->admit())
    rename->wait();  // the kernel will move a name that may be stale
  if (rename) rename->finish();
  return finish(caller, ino_);
}

}  // namespace etcfs::fs::forward
