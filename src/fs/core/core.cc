#include "fs/core/core.h"

#include <sys/stat.h>

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "cluster/etcd_care.h"
#include "fs/impl.h"

namespace etcfs::fs {

namespace {
constexpr Nanos kMostAttrTimeout = std::chrono::seconds(10);
// The kernel counts a timeout from when it takes the answer; the deadline must not be passed by
// that.
constexpr Nanos kAnswerSlack = std::chrono::milliseconds(100);
// The kernel asks for a name before it creates it, and then holds the directory's lock while the
// creation waits for X: a release can only wait until what it has been told has run out. Where
// names are missed again and again, ten questions a second cost nothing.
constexpr Nanos kSharedNegative = std::chrono::milliseconds(100);
}  // namespace

bool valid_name(std::string_view name) {
  return !name.empty() && name != "." && name != ".." && name.find('/') == std::string_view::npos &&
         name.find('\0') == std::string_view::npos;
}

Result<void> check_name(std::string_view name) {
  if (name.size() > 255) return Reason::kNameTooLong;
  if (!valid_name(name)) return Reason::kInvalid;
  return {};
}

Core::Core(Filesystem::Deps deps, FsOptions opts)
    : d(deps),
      options(opts),
      device(deps.device, deps.space),
      io({.kv = deps.kv,
          .keys = deps.keys,
          .stream = deps.stream,
          .space = deps.space,
          .device = device,
          .overwrite = deps.super.overwrite,
          .dirty_bytes = opts.dirty_bytes,
          .dirty_age = opts.dirty_age,
          .deadline = [this] { return d.membership.deadline(); },
          .wall_now = [] { return rt::Runtime::current().wall_now(); },
          .metadata_full = [this] { return d.etcd && d.etcd->full(); },
          .mark_in_place = [this](auto files) { return d.locks.mark_in_place(files); },
          .is_open = [this](Ino ino) { return opens.is_open(ino); },
          .memory = deps.memory,
          .many_pieces = opts.mover.many_pieces,
          .step_changes = opts.step_changes,
          .on_damaged_extents =
              [this](const std::string& key, Ino ino) {
                damage.report(key, "missing or invalid extents", ino);
              }}) {
  if (opts.generation != 0) {
    inherited_until = rt::now() + opts.copies_last;
    inherited_names_until = std::min(inherited_until, rt::now() + opts.name_timeout + kAnswerSlack);
  }

  d.locks.set_client(*this);
  io.set_pin([this](InodeState& inode) { return this->cache.try_pin(inode); },
             [this](InodeState& inode) { this->cache.unpin(inode); });
}

Core::~Core() = default;

bool Core::alone() const { return d.membership.members().size() <= 1; }

Attr Core::attr_of(const InodeState& inode) const {
  const meta::Inode& rec = inode.rec;
  Attr a;
  a.ino = inode.ino;
  a.mode = rec.mode;
  a.uid = rec.uid;
  a.gid = rec.gid;
  a.nlink = rec.nlink;
  a.rdev = rec.rdev;
  a.atime = rec.atime;
  a.mtime = rec.mtime;
  a.ctime = rec.ctime;
  a.btime = rec.btime;
  if (inode.is_regular()) {
    a.size = inode.size;
    a.blocks512 = io.blocks512(inode);
  } else {
    a.size = inode.is_dir() ? kBlockBytes : rec.symlink.size();
  }
  return a;
}

Nanos Core::attr_timeout(const FamilyState& fam) const {
  return d.locks.contended(fam.family) ? Nanos{0} : droppable_attr_timeout(fam);
}

Nanos Core::droppable_attr_timeout(const FamilyState& fam) const {
  if (fam.closing) return Nanos{0};
  return std::clamp(d.membership.deadline() - rt::now() - kAnswerSlack, Nanos{0}, kMostAttrTimeout);
}

Nanos Core::name_timeout(const FamilyState& fam) const {
  return std::min(attr_timeout(fam), options.name_timeout);
}

AttrReply Core::reply_of(InodeState& inode, Nanos timeout) {
  if (timeout.count()) {
    inode.kernel_attrs = true;
    if (auto* request = RequestContext::current()) request->note_cached_attributes(inode.ino);
  }
  return {attr_of(inode), timeout};
}

AttrReply Core::reply_of(InodeState& inode) {
  FamilyState* fam = this->cache.find_family(inode.ino.family());
  const AttrReply r = reply_of(inode, fam ? attr_timeout(*fam) : Nanos{0});
  if (r.attr_timeout.count()) fam->attrs_given = rt::now();
  return r;
}

AttrReply Core::getattr_reply(InodeState& inode) {
  const FamilyState& fam = *this->cache.find_family(inode.ino.family());
  // A file's are not worth a notification with each hand-over; a directory is invalidated anyway.
  return reply_of(inode, inode.is_dir() ? droppable_attr_timeout(fam) : attr_timeout(fam));
}

void Core::created(Entry& entry, InodeState& inode, Handle handle) {
  FamilyState& fam = *this->cache.find_family(inode.ino.family());
  if (entry.attr_timeout.count()) return;
  entry.attr_timeout = droppable_attr_timeout(fam);
  if (entry.attr_timeout == Nanos{0}) return;
  inode.kernel_attrs = true;
  if (auto* request = RequestContext::current()) request->note_cached_attributes(inode.ino);
  fam.untaken.emplace(handle, rt::now());
  this->opens.mark_unused(handle);
}

void Core::taken(Handle handle) {
  if (!this->opens.take_unused(handle)) return;
  FamilyState* fam = this->cache.find_family(this->opens.file(handle)->ino.family());
  if (fam && fam->untaken.erase(handle) && fam->untaken.empty()) fam->all_taken.notify_all();
}

Entry Core::entry_of(FamilyState& parent, DirEntry& entry, const InodeRef& inode) {
  Entry e;
  e.ino = entry.ino;
  if (inode) {
    AttrReply r = reply_of(*inode);
    e.attr = r.attr;
    e.attr_timeout = r.attr_timeout;
  } else {
    e.attr.ino = entry.ino;
    e.attr.mode = static_cast<std::uint32_t>(entry.type) << 12;
    e.attr.nlink = 1;
  }
  e.entry_timeout = name_timeout(parent);
  if (e.entry_timeout.count()) {
    if (auto* request = RequestContext::current()) request->note_timeout();
    entry.kernel_until = rt::now() + e.entry_timeout + kAnswerSlack;
    parent.handed_out(rt::now(), entry.kernel_until);
  }
  return e;
}

Entry Core::negative(FamilyState& parent, std::string_view name) {
  Entry e;
  e.entry_timeout = name_timeout(parent);
  if (d.locks.usable(parent.family).names != LockMode::kExclusive)
    e.entry_timeout = std::min(e.entry_timeout, kSharedNegative);
  if (e.entry_timeout.count()) {
    if (auto* request = RequestContext::current()) request->note_timeout();
    const Time until = rt::now() + e.entry_timeout + kAnswerSlack;
    sweep(parent.negatives, parent.negatives_sweep,
          [t = rt::now()](const auto& n) { return n.second <= t; });
    parent.negatives.insert_or_assign(std::string(name), until);
    parent.handed_out(rt::now(), until);
  }
  return e;
}

void Core::put_inode(Transaction& txn, InodeState& inode) {
  if (inode.is_regular()) io.keep(inode);
  txn.put_inode(inode);
}

void Filesystem::answered(std::uint64_t request) {
  Impl& c = *impl_;
  if (!c.effects.empty()) c.effects.erase(request);
  RequestContext* context = RequestContext::current();
  if (!context) return;
  c.opens.reply_sent(*context);
  if (const auto since = context->first_timeout(); since && rt::now() - *since > kAnswerSlack)
    c.take_back(*since, context->cached_attributes());
  context->clear_timeouts();
}

Result<void> Core::finish(StepNo step) {
  if (!options.sync || step.v == 0) return {};
  // It has been done here; whether it was committed before the epoch was lost is not known.
  return d.stream.wait_committed(step) ? Result<void>{} : Reason::kIo;
}

Result<Entry> Core::finish(StepNo step, Entry entry) {
  ETCFS_CHECK(finish(step));
  if (options.sync) entry.entry_timeout = entry.attr_timeout = Nanos{0};
  return entry;
}

Result<void> Core::acquire_free(const std::vector<Family>& families, LockMode mode) {
  auto r = d.locks.acquire_ahead(families, {mode, mode});
  if (!r && (r.error() == Reason::kFenced || r.error() == Reason::kShutdown)) return r;
  return {};
}

void Core::touch_dir(InodeState& dir, WallTime when) {
  dir.rec.mtime = dir.rec.ctime = when;
  if (d.locks.contended(dir.ino.family())) this->hints.note_changed(dir.ino.family());
}

}  // namespace etcfs::fs
