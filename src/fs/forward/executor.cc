#include "fs/forward/executor.h"

#include <sys/stat.h>

#include <algorithm>

#include "base/metrics.h"
#include "fs/bodies/listing_body.h"
#include "fs/damage/damage.h"
#include "fs/file/attributes.h"
#include "fs/file/buffer/write_receipts.h"
#include "fs/lifecycle/task_set.h"
#include "fs/permissions/permissions.h"
#include "meta/schema/xattrs.h"

namespace etcfs::fs::forward {
namespace {

constexpr std::size_t kMaxListedEntries = 200;

bool is_change(Kind kind) {
  return (kind >= Kind::kWrite && kind <= Kind::kRename) ||
         (kind >= Kind::kMake && kind <= Kind::kSetattr);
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
           credentials_ ? &*credentials_ : nullptr) {}

Reply Executor::execute(const Deps& deps, const peer::Request& from, const Request& request) {
  const bool change = is_change(request.kind);
  if (change && request.id == 0) return {.verdict = Verdict::kRefused};
  const Time arrival = rt::now();
  const Family family = request.ino.family();
  deps.services.note_usage(family, from.sender.node, request.usage);
  const std::uint64_t tenure = deps.services.await_tenure(family);
  if (tenure == 0) return {.verdict = Verdict::kNotServed};
  if (change && request.tenure != tenure)
    return {.verdict = Verdict::kOtherTenure, .tenure = tenure};
  if (change) {
    deps.cache.uncommitted().yield_to_local(family);
    for (const Family other : request.families) deps.cache.uncommitted().yield_to_local(other);
  } else {
    deps.services.note_access(from.sender.node, request.ino, /*exclusive=*/false);
  }
  Executor executor(deps, from, request, tenure);
  const std::uint64_t withdrawals = deps.io.withdrawals();
  Result<Reply> reply = executor.dispatch();
  // The reply may show a write that has been withdrawn since.
  if (!change && deps.io.withdrawals() != withdrawals) reply = Reason::kTooLate;
  if (!reply)
    return {.verdict = executor.admit() ? Verdict::kRefused : Verdict::kOtherTenure,
            .wanted = executor.wanted_};
  if (reply->verdict != Verdict::kRefused) metrics::add(metrics::Counter::kServedOperations);
  executor.uncommitted_.clear();
  if (reply->verdict == Verdict::kDone) deps.leases.add(from.sender.node, request, arrival, *reply);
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
    case Kind::kList:
      return list();
    case Kind::kSetattr:
      return setattr();
    case Kind::kReap:
      return reap();
    default:
      return is_change(request_.kind) ? change_names() : Reason::kInvalid;
  }
}

Result<void> Executor::admit() const {
  if (!d_.services.has_tenure(family_, tenure_)) return Reason::kTooLate;
  if (rt::now() >= from_.valid_until) return Reason::kTooLate;
  return {};
}

// The reply waits for the commits instead.
Result<void> Executor::admit(Attempt& a) const {
  a.see_uncommitted();
  return admit();
}

bool Executor::may_use(Family family) const {
  return std::ranges::count(request_.families, family) > 0;
}

Reason Executor::want(Ino ino) {
  wanted_ = ino;
  return kNeedsLock;
}

// --- Reading

Result<InodeRef> Executor::lock_inode() {
  return d_.runner.run(Access::kRead, [this](Attempt& a) -> Result<InodeRef> {
    ETCFS_CHECK(admit(a));
    return a.inode(request_.ino, LockMode::kShared);
  });
}

CommittedView::Permissions Executor::permissions_of(const InodeState& dir) const {
  const Attr present = attributes_of(dir, d_.io);
  const std::unique_ptr<CommittedView>& view = d_.cache.family(dir.ino.family()).committed;
  if (!view) return {present, dir.stored_by()};
  return view->permissions(dir, present, d_.attributes.directory_changes(),
                           d_.stream.last_committed());
}

Result<void> Executor::flush(const InodeRef& pinned) {
  const auto withdraw = [&d = d_, pinned, before = d_.io.withdrawals()] {
    if (d.io.withdraw_forwarded(pinned)) d.services.end(pinned->ino.family(), Cause::kSlow);
    return d.io.withdrawals() != before && !d.io.is_dirty(*pinned);  // also by another request
  };
  const auto flushed = std::make_shared<Result<void>>();
  const auto writeback = [&d = d_, pinned, flushed, withdraw] {
    *flushed = d.io.flush(pinned);
    if (!*flushed && !withdraw()) d.opens.note_failed_writeback(pinned->ino, flushed->error());
  };
  if (!await_task(d_.lifecycle, writeback, kDevicePatience, withdraw)) return Reason::kTimeout;
  return *flushed;
}

template <class Body>
auto Executor::limit_reads(Body body) -> decltype(body()) {
  decltype(body()) result = Reason::kTimeout;
  d_.io.limit_reads(kDevicePatience, [&] { result = body(); });
  if (!result && result.error() == Reason::kTimeout) d_.services.end(family_, Cause::kSlow);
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

// Returns the inode if the reply shows its attributes. Otherwise the sender finds them itself.
Result<InodeRef> Executor::describe_entry(Attempt& a, const LookupBody::Found& found,
                                          Reply& reply) {
  const Ino ino = found.entry->ino;
  const Family family = ino.family();
  if (Damage::is_placeholder(ino)) return kNeedsLock;
  reply.attributes = {.ino = ino};
  if (ino.is_directory()) {
    const InodeRef locked = d_.cache.find_locked(ino);
    const bool sticky =
        (found.dir->dir()->rec().mode & S_ISVTX) != 0;  // see LookupBody::inode_of()
    if (request_.version == 0) return sticky ? Result<InodeRef>(kNeedsLock) : InodeRef{};
    if (locked) reply.attributes = to_message(attributes_of(*locked, d_.io));
    reply.wanted = sticky && !locked ? ino : Ino{};
    return locked;
  }
  if (family != family_ && request_.version == 0) return kNeedsLock;
  if (family != family_ && !(may_use(family) && d_.services.has_tenure(family))) return InodeRef{};
  d_.open_refs.note_sender(d_.cache.family(family), from_.sender.node, from_.sender.epoch);
  if ((request_.borrows || family != family_) && d_.locks.is_lent_exclusively(ino, from_.sender))
    return InodeRef{};
  ETCFS_TRY(const InodeRef file, a.named_inode(*found.entry, LockMode::kShared));
  d_.services.note_access(from_.sender.node, ino, /*exclusive=*/false);
  reply.attributes = to_message(attributes_of(*file, d_.io));
  return file;
}

Result<Reply> Executor::lookup() {
  ETCFS_CHECK(check_name(request_.name));
  if (!request_.ino.is_directory()) return Reason::kNotDirectory;
  Reply reply;
  StepNo named_by;
  const auto find = [&](Attempt& a) -> Result<InodeRef> {
    ETCFS_CHECK(admit(a));
    ETCFS_TRY(const auto found, d_.lookups.find(a, {request_.ino, request_.name}));
    const std::unique_ptr<CommittedView>& view = found.dir->committed;
    named_by = view ? view->step_of(request_.name) : found.dir->dir()->stored_by();
    reply = {};
    return found.entry ? describe_entry(a, found, reply) : InodeRef{};
  };
  ETCFS_TRY(const InodeRef shown, d_.runner.run(Access::kRead, find));
  if (shown && !shown->is_dir()) return show(shown, std::move(reply), named_by);
  // The sender uses only the mode and owner of a subdirectory.
  if (shown) named_by = std::max(named_by, permissions_of(*shown).step);
  ETCFS_CHECK(d_.stream.wait_committed(named_by));
  return reply;
}

Result<Reply> Executor::getattr() {
  ETCFS_TRY(const InodeRef inode, lock_inode());
  Attr attributes = attributes_of(*inode, d_.io);
  if (!inode->is_dir()) return show(inode, {.attributes = to_message(attributes)});
  StepNo step = d_.cache.hide_uncommitted(*inode, attributes);
  const CommittedView::Permissions permissions = permissions_of(*inode);
  const bool old_times =
      request_.accepts_old_times && step > std::max(permissions.step, d_.stream.last_committed());
  if (old_times) {
    attributes = permissions.attributes;
    step = permissions.step;
  }
  ETCFS_CHECK(d_.stream.wait_committed(step));
  return Reply{.attributes = to_message(attributes), .old_times = old_times};
}

Result<Reply> Executor::getxattr() {
  ETCFS_TRY(const InodeRef inode, lock_inode());
  Reply reply;
  if (const std::string* value = meta::find_xattr(inode->rec(), request_.name)) reply.data = *value;
  ETCFS_CHECK(
      d_.stream.wait_committed(inode->is_dir() ? permissions_of(*inode).step : inode->stored_by()));
  return reply;
}

// A paged directory needs its lock. The entries have no attributes, which nobody could cache.
Result<Reply> Executor::list() {
  Reply reply;
  ETCFS_TRY(const StepNo shown, d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_CHECK(admit(a));
    ETCFS_TRY(FamilyState* const dir, a.directory(request_.ino, LockMode::kShared));
    const ListingPosition from = ListingPosition::decode(request_.offset);
    if (!request_.ino.is_directory() || from.by_name ||
        !from.plausible(dir->dir()->rec().next_cookie))
      return kNeedsLock;
    if (!a.complete(*dir, /*small_only=*/true)) return Reason::kRetry;
    if (d_.cache.is_paged(*dir)) return kNeedsLock;
    const bool ended =
        ListingBody::visit(*dir, request_.offset, [&](const DirItem& item, const DirEntry*) {
          if (reply.entries.size() == kMaxListedEntries) return false;
          reply.entries.push_back({std::string(item.name), item.ino,
                                   static_cast<std::uint32_t>(item.type), item.next_offset});
          return true;
        });
    if (ended && !reply.entries.empty()) {
      std::uint64_t& last = reply.entries.back().next_offset;
      last = ListingPosition::decode(last).skip_rest().encode();
    }
    return dir->dir()->stored_by();
  }));
  ETCFS_CHECK(d_.stream.wait_committed(shown));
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
  if (request_.append && d_.kernel.may_split_append(file.ino)) return false;
  return admit() &&
         FileIo::pending_receipts(file) < WriteReceipts::limit(d_.stream.limits().txn_ops);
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
  // Local readers do not wait for the commit. The pin keeps new attribute leases back.
  if (const Time leased = d_.cache.leases().close(file->ino);
      rt::now() < leased && d_.opens.open_by_user(file->ino))
    rt::sleep_until(leased);
  bool resized = false;
  w.admit = [&](std::uint64_t offset) {
    resized = offset + w.data.size() > file->size();
    return may_write_at(*file, offset, request->expected_offset());
  };
  ETCFS_TRY(const DataBody::Changed written,
            limit_reads([&] { return d_.data.write(who_, file, w, nullptr); }));
  const std::shared_ptr<WriteReceipt> receipt = accept_write(*file, written.offset);
  change_of(family_).files = {file->ino};
  note_changed({});
  std::optional<StepNo> step;
  // Their requests in progress do not wait for the commit of a forwarded write.
  const bool readable = d_.opens.has_readers(file->ino);
  const bool told = d_.kernel.complete_for_sender(*request, file, written.offset, resized, [&] {
    if (!step) step = store_write(file, *receipt);
    if (step) (void)d_.stream.wait_committed(*step);
    uncommitted_.front().admit_truncate();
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
  Result<Reply> reply = finish_change(*step, {.offset = written.offset});
  d_.data.announce_growth(file->ino);
  return reply;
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

// --- For the sender's background work

Result<Reply> Executor::reap() {
  if (request_.ino.is_directory()) return Reason::kInvalid;
  d_.reaper.enqueue(request_.ino);
  return Reply{};
}

}  // namespace etcfs::fs::forward
