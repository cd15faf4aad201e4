#include "fs/forward/forwarded_call.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <cstring>

#include "fs/file/attributes.h"
#include "fs/permissions/acl.h"

namespace etcfs::fs::forward {
namespace {

constexpr unsigned kMaxSizeRaces = 3;

}  // namespace

// A descriptor that can read needs the file's lock. Its pages do, and without pages the kernel
// would end an asynchronous read at the size that it has cached.
Use ForwardedCall::use_of_open(int open_flags) {
  if (open_flags & O_TRUNC) return Use::kFileChange;
  return (open_flags & (O_ACCMODE | kOpenForExec)) == O_WRONLY ? Use::kRead : Use::kFileRead;
}

Use ForwardedCall::use_of_read(std::uint64_t offset, std::size_t size, bool direct) {
  if (direct) return Use::kRead;
  return offset + size <= kMaxTransferBytes ? Use::kFileRead : Use::kLocal;
}

Use ForwardedCall::use_of_rename(const RenameRequest& asked) {
  const bool local =
      asked.from.parent != asked.to.parent || asked.mode == RenameMode::kExchange || asked.whiteout;
  return local ? Use::kLocal : Use::kChange;
}

// The kernel may split a cached append, and only the lock keeps the parts together.
Use ForwardedCall::use_of_write(const WriteRequest& write, bool direct) {
  if (write.data.size() > kMaxTransferBytes) return Use::kLocal;
  return write.mapped || (write.append && !direct) ? Use::kFileChange : Use::kChange;
}

// Only this node knows the marks of the changes that it has discarded.
bool ForwardedCall::is_routed() const {
  if (!route_ || route_->dropped || d_.opens.discarded().has_file_of(ino_.family())) return false;
  if (!ino_.is_directory() && d_.cache.borrows(ino_.family()) &&
      d_.cache.file_lock(ino_) != LockMode::kNone)
    return false;
  const Usage* usage = d_.activity.find(ino_.family());
  return !(usage && d_.policy.is_bursting(*usage, rt::now())) &&
         !d_.kernel.has_stale_names(ino_.family());
}

bool ForwardedCall::expect_entry() {
  if (is_routed()) expected_ = d_.registrations.expect(ino_.family());
  return expected_ != nullptr;
}

Forwarder::Outcome ForwardedCall::ask(Request request) {
  request.ino = ino_;
  Forwarder::Outcome reply;
  if (is_routed()) reply = d_.forwarder.ask(*route_, std::move(request));
  // This node's own release may have left stale names meanwhile.
  if (reply && !d_.kernel.has_stale_names(ino_.family())) return reply;
  expected_.reset();
  return std::nullopt;
}

Result<Forwarder::Outcome> ForwardedCall::change(const Caller& caller, Request request) {
  request.ino = ino_;
  Result<Forwarder::Outcome> outcome = d_.forwarder.change(is_routed() ? route_.get() : nullptr,
                                                           caller, std::move(request), expected_);
  if (!outcome || !*outcome) expected_.reset();
  return outcome;
}

// After a fence, the next epoch answers from the reply cache.
Result<void> ForwardedCall::finish(const Caller& caller, Ino ino, Handle handle,
                                   std::uint64_t value) {
  d_.reply_cache.record(caller, ino, handle, value);
  return d_.lease.wait();
}

// --- Reading

Forwarded<Entry> ForwardedCall::lookup(KernelCoherence::Lookup& request, std::string_view name) {
  if (!route_ || !expect_entry()) return std::nullopt;
  if (const std::optional<Entry> entry = find_entry(request, name)) return *entry;
  expected_.reset();
  return std::nullopt;
}

std::optional<Entry> ForwardedCall::find_entry(KernelCoherence::Lookup& request,
                                               std::string_view name) {
  std::optional<Attr> found = find_attributes(name);
  if (!found) return std::nullopt;
  if (found->ino == Ino{}) return Entry{};
  // A race with a rename is decided under the lock; see FoundNames.
  auto others = request.other_names(found->ino);
  while (!others && request.wait()) others = request.other_names(found->ino);
  if (!others || !others->empty()) return std::nullopt;
  if (found->ino.is_directory()) found = subdirectory(found->ino);
  if (!found || !d_.lease.serving()) return std::nullopt;
  d_.registrations.note_told(found->ino, found->size);
  return request.reply_forwarded(*found);
}

// Of a file that this node has on loan exclusively, the reply has only the number.
std::optional<Attr> ForwardedCall::find_attributes(std::string_view name) {
  for (bool borrows = d_.cache.borrows(ino_.family());; borrows = false) {
    const Forwarder::Outcome reply =
        ask({.kind = Kind::kLookup, .name = std::string(name), .borrows = borrows});
    if (!reply) return std::nullopt;
    const Attr found = from_message(reply->attributes);
    if (!borrows || found.mode != 0 || found.ino == Ino{} || found.ino.is_directory()) return found;
    if (const InodeRef file = d_.cache.find_locked(found.ino)) return attributes_of(*file, d_.io);
  }
}

// A subdirectory belongs to another family; see LookupBody::inode_of().
std::optional<Attr> ForwardedCall::subdirectory(Ino ino) {
  for (LookupBody::Unlocked unlocked{.wanted = ino}; !unlocked.suspect;) {
    if (const InodeRef locked = d_.cache.find_locked(ino)) return attributes_of(*locked, d_.io);
    if (unlocked.record) {
      const meta::Inode& rec = unlocked.record->second;
      d_.removed.note_unlocked(ino, rec);
      return Attr{.ino = ino, .mode = rec.mode, .uid = rec.uid, .gid = rec.gid, .nlink = 1};
    }
    if (!d_.lookups.fetch(unlocked)) break;
  }
  return std::nullopt;
}

Forwarded<AttrReply> ForwardedCall::getattr() {
  for (unsigned races = 0; route_ && races < kMaxSizeRaces; ++races) {
    const Time asked_at = rt::now();
    const Forwarder::Outcome reply = ask({.kind = Kind::kGetattr});
    if (!reply) break;
    const Attr attributes = from_message(reply->attributes);
    if (!d_.kernel.accept_forwarded(attributes, asked_at) || !d_.lease.serving()) continue;
    if (d_.registrations.told_size(ino_)) d_.registrations.note_told(ino_, attributes.size);
    return AttrReply{attributes};
  }
  return std::nullopt;
}

Forwarded<std::string> ForwardedCall::getxattr(std::string_view name) {
  if (!route_) return std::nullopt;
  Forwarder::Outcome reply = ask({.kind = Kind::kGetxattr, .name = std::string(name)});
  if (!reply) return std::nullopt;
  if (is_acl_name(name)) d_.kernel.note_forwarded_acl(ino_);
  if (!reply->data) return Reason::kNoAttribute;
  return std::move(*reply->data);
}

Forwarded<OpenReply> ForwardedCall::open(const Caller& caller, int open_flags) {
  if (!route_ || !expect_entry()) return std::nullopt;
  if (!ask({.kind = Kind::kOpen, .open_flags = open_flags})) return std::nullopt;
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
  if (!route_) return std::nullopt;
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

// --- Changing

Forwarded<std::size_t> ForwardedCall::write(const Caller& caller, Handle handle,
                                            KernelCoherence::Write& request,
                                            const WriteRequest& write) {
  if (!is_routed() && !d_.forwarder.is_inherited(caller)) return std::nullopt;
  request.prepare_forwarding();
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
  request.complete_forwarded(reply->offset);
  ETCFS_CHECK(finish(caller, ino_, handle, write.data.size()));
  return write.data.size();
}

Forwarded<Created> ForwardedCall::create(const Caller& caller, std::string_view name,
                                         std::uint32_t mode, int open_flags) {
  if (!d_.forwarder.is_inherited(caller) && (!route_ || !expect_entry())) return std::nullopt;
  ETCFS_TRY(const Forwarder::Outcome reply, change(caller, {.kind = Kind::kCreate,
                                                            .name = std::string(name),
                                                            .mode = mode,
                                                            .caller = to_message(caller)}));
  if (!reply) return std::nullopt;
  Attr file = from_message(reply->attributes);
  d_.registrations.note_told(file.ino, 0);
  const OpenReply opened = open_handle(file.ino, open_flags);
  Result<void> done = finish(caller, file.ino, opened.handle);
  if (done && !S_ISREG(file.mode)) {  // the reply comes from the receipt
    const auto locked = d_.runner.lock_inode(Access::kRead, file.ino, LockMode::kShared);
    if (locked) file = attributes_of(**locked, d_.io);
    if (!locked) done = locked.error();
    d_.kernel.note_forwarded_size(file);
  }
  if (done) return Created{{file.ino, file}, opened};
  if (done.error() != Reason::kFenced) (void)d_.opener.close(opened.handle);
  // After ESTALE the kernel would create the file a second time.
  return done.error() == Reason::kStale ? Reason::kIo : done.error();
}

Forwarded<void> ForwardedCall::unlink(const Caller& caller, std::string_view name) {
  if (!is_routed() && !d_.forwarder.is_inherited(caller)) return std::nullopt;
  ETCFS_TRY(const Forwarder::Outcome reply, change(caller, {.kind = Kind::kUnlink,
                                                            .name = std::string(name),
                                                            .caller = to_message(caller)}));
  if (!reply) return std::nullopt;
  return finish(caller, ino_);
}

// A rename must not publish a file whose writeback fails, and only this node would know of that.
bool ForwardedCall::store_borrowed_files() {
  const FamilyState* fam = d_.cache.find_family(ino_.family());
  if (!fam || !d_.cache.borrows(ino_.family())) return true;
  std::vector<Ino> dirty;
  for (const auto& [index, file] : fam->files.all())
    if (d_.io.is_dirty(*file)) dirty.push_back(file->ino);
  std::ranges::sort(dirty);
  return std::ranges::all_of(dirty, [this](Ino ino) {
    const Result<InodeRef> file = d_.runner.regular_for_change(ino);
    if (!file) return file.error() == Reason::kStale;
    const Pin pin = d_.runner.pin(*file);
    return d_.io.flush(*file).has_value();
  });
}

Forwarded<void> ForwardedCall::rename(const Caller& caller, KernelCoherence::Rename& request,
                                      const RenameRequest& asked) {
  if (!d_.forwarder.is_inherited(caller) && !(is_routed() && store_borrowed_files()))
    return std::nullopt;
  ETCFS_TRY(const Forwarder::Outcome reply,
            change(caller, {.kind = Kind::kRename,
                            .name = std::string(asked.from.name),
                            .new_name = std::string(asked.to.name),
                            .no_replace = asked.mode == RenameMode::kNoReplace,
                            .caller = to_message(caller)}));
  if (!reply) return std::nullopt;
  d_.reply_cache.record(caller, ino_);
  while (!request.admit()) request.wait();  // the kernel will move a name that may be stale
  request.finish();
  return finish(caller, ino_);
}

}  // namespace etcfs::fs::forward
