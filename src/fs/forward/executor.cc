#include "fs/forward/executor.h"

#include <sys/stat.h>

#include <algorithm>

#include "base/metrics.h"
#include "fs/damage/damage.h"
#include "fs/file/attributes.h"
#include "fs/file/buffer/write_receipts.h"
#include "fs/lifecycle/task_set.h"
#include "fs/permissions/permissions.h"
#include "meta/schema/xattrs.h"

namespace etcfs::fs::forward {
namespace {

constexpr Reason kNeedsLock = Reason::kNotSupported;  // the sender must execute the operation

bool is_change(Kind kind) {
  return kind == Kind::kWrite || kind == Kind::kCreate || kind == Kind::kUnlink ||
         kind == Kind::kRename;
}

}  // namespace

Executor::Executor(const Deps& deps, const peer::Request& from, const Request& request,
                   std::uint64_t tenure)
    : d_(deps),
      from_(from),
      request_(request),
      family_(request.ino.family()),
      tenure_(tenure),
      credentials_(credentials_of(request.caller)),
      who_(request.caller.uid, request.caller.gid, request.caller.umask,
           credentials_ ? &*credentials_ : nullptr),
      change_{.family = family_} {}

Reply Executor::execute(const Deps& deps, const peer::Request& from, const Request& request) {
  const bool change = is_change(request.kind);
  if (change && request.id == 0) return {.verdict = Verdict::kRefused};
  const std::uint64_t tenure = deps.services.await_tenure(request.ino.family(), change);
  if (tenure == 0) return {.verdict = Verdict::kNotServed};
  if (change && request.tenure != tenure)
    return {.verdict = Verdict::kOtherTenure, .tenure = tenure};
  if (change) deps.cache.uncommitted().yield_to_local(request.ino.family());
  Executor executor(deps, from, request, tenure);
  const std::uint64_t withdrawals = deps.io.withdrawals();
  Result<Reply> reply = executor.dispatch();
  // The reply may show a write that has been withdrawn since.
  if (!change && deps.io.withdrawals() != withdrawals) reply = Reason::kTooLate;
  if (!reply) return {.verdict = executor.admit() ? Verdict::kRefused : Verdict::kOtherTenure};
  if (reply->verdict != Verdict::kRefused) metrics::add(metrics::Counter::kServedOperations);
  reply->tenure = tenure;
  return std::move(*reply);
}

Result<Reply> Executor::dispatch() {
  switch (request_.kind) {
    case Kind::kLookup:
      return lookup();
    case Kind::kGetattr:
      return getattr();
    case Kind::kGetxattr:
      return getxattr();
    case Kind::kOpen:
      return open();
    case Kind::kRead:
      return read();
    case Kind::kWrite:
      return write();
    case Kind::kCreate:
      return create();
    case Kind::kUnlink:
      return unlink();
    case Kind::kRename:
      return rename();
    case Kind::kReap:
      return reap();
    default:
      return Reason::kInvalid;
  }
}

Result<void> Executor::admit() const {
  if (!d_.services.has_tenure(family_, tenure_)) return Reason::kTooLate;
  if (rt::now() >= from_.valid_until) return Reason::kTooLate;
  return {};
}

// The reply waits for the commits instead.
Result<void> Executor::admit(Attempt& a) const {
  a.see_forwarded_changes();
  return admit();
}

// --- Reading

Result<InodeRef> Executor::lock_inode() {
  return d_.runner.run(Access::kRead, [this](Attempt& a) -> Result<InodeRef> {
    ETCFS_CHECK(admit(a));
    return a.inode(request_.ino, LockMode::kShared);
  });
}

Result<void> Executor::flush(const InodeRef& pinned) {
  const auto withdraw = [&d = d_, pinned, before = d_.io.withdrawals()] {
    if (d.io.withdraw_forwarded(pinned)) d.services.fail(pinned->ino.family());
    return d.io.withdrawals() != before && !d.io.is_dirty(*pinned);  // also by another request
  };
  const auto flushed = std::make_shared<Result<void>>();
  const auto writeback = [&d = d_, pinned, flushed, withdraw] {
    *flushed = d.io.flush(pinned);
    if (!*flushed && !withdraw()) d.opens.note_failed_writeback(pinned->ino);
  };
  if (!await_task(d_.lifecycle, writeback, kDevicePatience, withdraw)) return Reason::kTimeout;
  return *flushed;
}

template <class Body>
auto Executor::limit_reads(Body body) -> decltype(body()) {
  decltype(body()) result = Reason::kTimeout;
  d_.io.limit_reads(kDevicePatience, [&] { result = body(); });
  if (!result && result.error() == Reason::kTimeout) d_.services.fail(family_);
  return result;
}

Result<Reply> Executor::show(const InodeRef& inode, Reply reply, StepNo step) {
  if (d_.io.is_dirty(*inode)) {
    const Pin pin = d_.runner.pin(inode);
    ETCFS_CHECK(flush(inode));
  }
  ETCFS_CHECK(d_.stream.wait_committed(std::max(step, inode->stored_by())));
  return reply;
}

Result<Reply> Executor::lookup() {
  ETCFS_CHECK(check_name(request_.name));
  if (!request_.ino.is_directory()) return Reason::kNotDirectory;
  Reply reply;
  StepNo named_by;
  const auto find = [&](Attempt& a) -> Result<InodeRef> {
    ETCFS_CHECK(admit(a));
    ETCFS_TRY(const auto found, d_.lookups.find(a, {request_.ino, request_.name}));
    const InodeRef& dir = found.dir->dir();
    named_by = d_.cache.uncommitted().affect(family_, request_.name)
                   ? dir->stored_by()
                   : d_.cache.visible_times(*dir).step;
    if (!found.entry) return InodeRef{};
    const Ino ino = found.entry->ino;
    if (Damage::is_placeholder(ino)) return kNeedsLock;
    if (ino.is_directory()) {
      if (dir->rec().mode & S_ISVTX) return kNeedsLock;  // see LookupBody::inode_of()
      reply.attributes.ino = ino;
      return InodeRef{};
    }
    if (ino.family() != family_) return kNeedsLock;
    d_.open_refs.note_sender(*found.dir, from_.sender.node, from_.sender.epoch);
    if (request_.borrows && d_.locks.is_lent_exclusively(ino, from_.sender)) {
      reply.attributes.ino = ino;
      return InodeRef{};
    }
    ETCFS_TRY(const InodeRef file, a.named_inode(*found.entry, LockMode::kShared));
    reply.attributes = to_message(attributes_of(*file, d_.io));
    return file;
  };
  ETCFS_TRY(const InodeRef shown, d_.runner.run(Access::kRead, find));
  if (shown) return show(shown, std::move(reply), named_by);
  ETCFS_CHECK(d_.stream.wait_committed(named_by));
  return reply;
}

Result<Reply> Executor::getattr() {
  ETCFS_TRY(const InodeRef inode, lock_inode());
  Attr attributes = attributes_of(*inode, d_.io);
  if (!inode->is_dir()) return show(inode, {.attributes = to_message(attributes)});
  const ForwardedChanges::Times times = d_.cache.visible_times(*inode);
  attributes.mtime = times.mtime;
  attributes.ctime = times.ctime;
  ETCFS_CHECK(d_.stream.wait_committed(times.step));
  return Reply{.attributes = to_message(attributes)};
}

Result<Reply> Executor::getxattr() {
  ETCFS_TRY(const InodeRef inode, lock_inode());
  Reply reply;
  if (const std::string* value = meta::find_xattr(inode->rec(), request_.name)) reply.data = *value;
  ETCFS_CHECK(d_.stream.wait_committed(inode->is_dir() ? d_.cache.visible_times(*inode).step
                                                       : inode->stored_by()));
  return reply;
}

Result<Reply> Executor::open() {
  ETCFS_TRY(const InodeRef file, lock_inode());
  const meta::Inode& rec = file->rec();
  ETCFS_CHECK(d_.runner.access().may_change(rec.volume));  // only writers forward their open

  // The senders may have been asked about an orphan already, and a program may be running.
  if (!file->is_regular() || rec.nlink == 0 || (rec.mode & (S_IXUSR | S_IXGRP | S_IXOTH)) != 0 ||
      !permissions::flags_allow_open(rec, request_.open_flags))
    return kNeedsLock;
  d_.open_refs.note_sender(d_.cache.family(family_), from_.sender.node, from_.sender.epoch);
  d_.kernel.break_leases(file->ino, /*writes=*/true);
  ETCFS_CHECK(d_.stream.wait_committed(file->stored_by()));
  return Reply{};
}

Result<Reply> Executor::read() {
  ETCFS_TRY(const InodeRef file, lock_inode());
  const std::uint64_t rest = file->size() - std::min(file->size(), request_.offset);
  if (!file->is_regular() || std::min(request_.size, rest) > kMaxTransferBytes) return kNeedsLock;
  const std::uint64_t size = std::min(request_.size, kMaxTransferBytes + 1);
  std::string bytes;
  {
    const Pin pin = d_.runner.pin(file);
    d_.kernel.break_leases(file->ino, /*writes=*/false);
    d_.kernel.before_forwarded_read(*file, request_.offset, std::min(size, rest));
    ETCFS_TRY(const ReadReply data,
              limit_reads([&] { return d_.data.read(file, request_.offset, size); }));
    for (const auto piece : data.pieces)
      bytes.append(reinterpret_cast<const char*>(piece.data()), piece.size());
    if (bytes.size() > kMaxTransferBytes || !d_.lease.valid()) return kNeedsLock;
    if (d_.io.is_dirty(*file)) ETCFS_CHECK(flush(file));
  }
  ETCFS_CHECK(d_.stream.wait_committed(file->stored_by()));
  return Reply{.data = std::move(bytes)};
}

// --- Writing

std::string Executor::receipt_key() const {
  return meta::receipt_key(
      d_.keys, {from_.sender.node, from_.sender.epoch, request_.id % meta::kReceiptSlots});
}

Result<InodeRef> Executor::lock_for_write(KernelCoherence::Write& request) {
  ETCFS_CHECK(request.begin());
  for (;;) {
    ETCFS_TRY(InodeRef file, d_.runner.run(Access::kChange, [this](Attempt& a) -> Result<InodeRef> {
      ETCFS_CHECK(admit(a));
      return a.regular_file(request_.ino, LockMode::kExclusive);
    }));
    if (!permissions::may_write(file->rec(), request_.append) ||
        permissions::loses_privileges(who_, file->rec(), request_.clears_set_id))
      return kNeedsLock;
    if (request.is_ready(file)) return file;
  }
}

bool Executor::may_write_at(const InodeState& file, std::uint64_t offset,
                            std::uint64_t expected) const {
  // Only the expected range is free of dirty pages, whose writeback would undo this write.
  if (offset != expected && d_.opens.may_be_mapped_writable(file.ino)) return false;
  // Bytes that are overwritten in place would be visible without the receipt.
  if (offset < file.size() && !d_.io.always_redirects(file)) return false;
  // Such a write cannot be withdrawn, so it would tie other nodes' files to this node's device.
  if (!d_.opens.has_writers(file.ino) && !d_.io.gets_new_blocks(file, offset, request_.data.size()))
    return false;
  // The kernel may have split a local append; see SplitAppends.
  if (request_.append && d_.opens.has_cached_writers(file.ino)) return false;
  return admit() &&
         FileIo::pending_receipts(file) < WriteReceipts::limit(d_.stream.limits().txn_ops);
}

// Their requests in progress do not wait for the commit of a forwarded write.
bool Executor::has_local_readers(Ino file) const {
  const OpenInfo* open = d_.opens.info(file);
  return open && (open->user_handles > open->writers || open->read_writers > 0);
}

// Nothing has blocked since the write, so the journal gets this step together with the data.
std::shared_ptr<WriteReceipt> Executor::accept_write(InodeState& file, std::uint64_t offset) {
  using State = meta::Receipt::State;
  const auto value = [&](State state) {
    return meta::encode(
        meta::Receipt{request_.id, state, file.ino, offset, d_.guard.node(), d_.guard.epoch()});
  };
  auto receipt = std::make_shared<WriteReceipt>(WriteReceipt{receipt_key(), value(State::kPartial),
                                                             value(State::kComplete),
                                                             offset + request_.data.size()});
  d_.stream.append({.mutations = {{receipt->key, value(State::kAccepted)}}});
  FileIo::add_receipt(file, receipt);
  return receipt;
}

Result<Reply> Executor::write() {
  if (request_.data.empty() || request_.data.size() > kMaxTransferBytes) return Reason::kInvalid;
  WriteRequest w{.offset = request_.offset,
                 .data = std::as_bytes(std::span(request_.data)),
                 .append = request_.append,
                 .clears_set_id = request_.clears_set_id};
  std::optional<KernelCoherence::Write> request(std::in_place, d_.kernel, request_.ino, w);
  ETCFS_TRY(const InodeRef file, lock_for_write(*request));
  std::optional<Pin> pin(std::in_place, d_.cache, file);
  if (FileIo::pending_receipts(*file) >= WriteReceipts::limit(d_.stream.limits().txn_ops))
    ETCFS_CHECK(flush(file));
  request->prepare(*file);
  bool resized = false;
  w.admit = [&](std::uint64_t offset) {
    resized = offset + w.data.size() > file->size();
    return may_write_at(*file, offset, request->expected_offset());
  };
  ETCFS_TRY(const DataBody::Changed written,
            limit_reads([&] { return d_.data.write(who_, file, w, nullptr); }));
  const std::shared_ptr<WriteReceipt> receipt = accept_write(*file, written.offset);
  change_.files = {file->ino};
  note_changed({});
  std::optional<StepNo> step;
  const bool readable = has_local_readers(file->ino);
  const bool told = request->complete_for_sender(file, written.offset, resized, [&] {
    if (!step) step = store_write(file, *receipt);
    if (step) (void)d_.stream.wait_committed(*step);
    uncommitted_->admit_truncate();
  });
  request.reset();
  d_.kernel.break_leases(file->ino, /*writes=*/true);
  receipt->hidden = !readable && !told;
  if (!step) step = store_write(file, *receipt);
  receipt->hidden = false;
  // The sender acquires the lock, whose release stores or discards the data.
  if (!step) return Reply{.verdict = Verdict::kUnknown};
  pin.reset();
  // The sender may use the receipt's slot again, so even a refusal waits for the commit.
  if (receipt->withdrawn) return finish_change(*step, {.verdict = Verdict::kRefused});
  return finish_change(*step, {.offset = written.offset});
}

// Returns the step whose commit completes or withdraws the write.
std::optional<StepNo> Executor::store_write(const InodeRef& pinned, WriteReceipt& receipt) {
  const Result<void> flushed = flush(pinned);
  if (receipt.withdrawn) return pinned->stored_by();
  if ((!flushed && d_.io.is_dirty(*pinned)) || d_.stream.fenced()) return std::nullopt;
  if (std::exchange(receipt.completed, true)) return pinned->stored_by();
  // A truncate may have removed the data before any transaction had all of it.
  return d_.stream.append({.mutations = {{receipt.key, receipt.complete}}});
}

// --- Names

Result<FamilyState*> Executor::begin_change(Attempt& a) {
  ETCFS_CHECK(admit(a));
  ETCFS_CHECK(check_name(request_.name));
  if (!request_.ino.is_directory()) return Reason::kNotDirectory;
  a.set_receipt([this](meta::Step& step, Ino created) {
    step.put(receipt_key(), meta::encode(meta::Receipt{.id = request_.id, .ino = created}));
  });
  ETCFS_TRY(FamilyState* const dir, a.directory(request_.ino, LockMode::kExclusive));
  change_ = {.family = family_,
             .names = {request_.name, request_.new_name},
             .before = ForwardedChanges::Times::of(*dir->dir())};
  return dir;
}

// kNotFound if the name does not exist.
Result<void> Executor::prepare_removal(Attempt& a, const FamilyState& dir, std::string_view name) {
  ETCFS_TRY(const DirEntry* entry, a.existing(dir, name));
  if (entry->is_directory() || entry->ino.family() != family_) return kNeedsLock;
  // A local rename may have brought a name with a timeout from another directory.
  if (KernelCoherence::may_cache_names(dir)) return kNeedsLock;
  ETCFS_TRY(const InodeRef file, a.named_inode(*entry, LockMode::kExclusive));
  // A deletion would drop this data, which a rejoin needs if it skips the removal.
  if (file->rec().nlink == 1 && d_.io.is_dirty(*file) && !d_.cache.has_unknown_users(dir))
    return kNeedsLock;
  d_.kernel.before_forwarded_removal(entry->ino);
  change_.files.push_back(entry->ino);
  return {};
}

// Nothing has blocked since the change.
StepNo Executor::note_changed(StepNo step) {
  change_.step = step;
  uncommitted_.emplace(d_.cache.uncommitted(), std::move(change_));
  return step;
}

Reply Executor::finish_change(StepNo step, Reply reply) {
  if (!d_.stream.wait_committed(step)) return {.verdict = Verdict::kUnknown};
  return reply;
}

Result<Reply> Executor::create() {
  Reply reply;
  ETCFS_TRY(const StepNo step, d_.runner.run(Access::kCreate, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(FamilyState* const dir, begin_change(a));
    if (!dir->allocates_here() || dir->numbers.next() > kMaxIndex) return kNeedsLock;
    const NewInode what{.mode = (request_.mode & 07777) | S_IFREG};
    ETCFS_TRY(const NamedInode made,
              d_.entries.create(a, who_, {request_.ino, request_.name}, what));
    d_.open_refs.note_sender(*dir, from_.sender.node, from_.sender.epoch);
    reply.attributes = to_message(attributes_of(*made.inode, d_.io));
    change_.files.push_back(made.inode->ino);
    return note_changed(made.step);
  }));
  return finish_change(step, std::move(reply));
}

Result<Reply> Executor::unlink() {
  ETCFS_TRY(
      const StepNo step, d_.runner.run_freeing(Access::kDelete, [&](Attempt& a) -> Result<StepNo> {
        ETCFS_TRY(const FamilyState* dir, begin_change(a));
        ETCFS_CHECK(prepare_removal(a, *dir, request_.name));
        ETCFS_TRY(const StepNo unlinked, d_.entries.unlink(a, who_, {request_.ino, request_.name}));
        return note_changed(unlinked);
      }));
  return finish_change(step);
}

Result<Reply> Executor::rename() {
  ETCFS_CHECK(check_name(request_.new_name));
  const RenameRequest asked{{request_.ino, request_.name},
                            {request_.ino, request_.new_name},
                            request_.no_replace ? RenameMode::kNoReplace : RenameMode::kReplace};
  NameBarrier barrier(d_.barriers);
  ETCFS_TRY(const StepNo step,
            d_.runner.run_freeing(Access::kRewrite, [&](Attempt& a) -> Result<StepNo> {
              ETCFS_TRY(const FamilyState* dir, begin_change(a));
              ETCFS_CHECK(prepare_removal(a, *dir, asked.from.name));
              const Result<void> target = prepare_removal(a, *dir, asked.to.name);
              if (!target && target.error() != Reason::kNotFound) return target.error();
              ETCFS_TRY(const Renamed renamed, d_.renames.rename(a, who_, asked, barrier));
              // Two names of one file: nothing has changed, but the reply shows both.
              return std::max(note_changed(renamed.step), dir->dir()->stored_by());
            }));
  return finish_change(step);
}

// --- For the sender's background work

Result<Reply> Executor::reap() {
  if (request_.ino.is_directory()) return Reason::kInvalid;
  d_.reaper.enqueue(request_.ino);
  return Reply{};
}

}  // namespace etcfs::fs::forward
