#include "fs/kernel/reply_builder.h"

#include <algorithm>
#include <cstdint>
#include <string>

#include "fs/lifecycle/request_context.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kMaxAttrTimeout = 10s;
// The kernel looks a name up before it creates it, and holds the directory's lock while the CREATE
// waits for the exclusive lock. A release can then only wait for the negative entry to expire.
constexpr Nanos kSharedNegativeTimeout = 100ms;

}  // namespace

Attr ReplyBuilder::attr_of(const InodeState& inode) const {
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
    a.blocks512 = d_.io.blocks512(inode);
  } else {
    a.size = inode.is_dir() ? kBlockBytes : rec.symlink.size();
  }
  return a;
}

AttrReply ReplyBuilder::reply_of(InodeState& inode, Nanos timeout) {
  if (timeout.count()) {
    inode.kernel_attrs = true;
    if (auto* request = RequestContext::current()) request->note_cached_attributes(inode.ino);
  }
  return {attr_of(inode), timeout};
}

AttrReply ReplyBuilder::reply_of(InodeState& inode) {
  FamilyState* fam = d_.cache.find_family(inode.ino.family());
  const AttrReply r = reply_of(inode, fam ? attr_timeout(*fam) : Nanos{0});
  if (r.attr_timeout.count()) {
    d_.unconfirmed.add();
    fam->attrs_given = rt::now();
  }
  return r;
}

AttrReply ReplyBuilder::getattr_reply(InodeState& inode) {
  if (!d_.kernel.orders_attributes()) return reply_of(inode);
  return reply_of(inode, revocable_timeout(*d_.cache.find_family(inode.ino.family())));
}

Entry ReplyBuilder::entry_of(FamilyState& parent, const DirEntry& entry, const InodeRef& inode) {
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
    d_.unconfirmed.add();
    entry.kernel_until = rt::now() + e.entry_timeout + kReplySlack;
    parent.handed_out(rt::now(), entry.kernel_until);
  }
  return e;
}

Entry ReplyBuilder::negative(FamilyState& parent, std::string_view name) {
  Entry e;
  e.entry_timeout = name_timeout(parent);
  if (d_.locks.usable(parent.family).names != LockMode::kExclusive)
    e.entry_timeout = std::min(e.entry_timeout, kSharedNegativeTimeout);
  if (e.entry_timeout.count()) {
    if (auto* request = RequestContext::current()) request->note_timeout();
    d_.unconfirmed.add();
    const Time until = rt::now() + e.entry_timeout + kReplySlack;
    sweep(parent.negatives, parent.negatives_sweep,
          [t = rt::now()](const auto& n) { return n.second <= t; });
    parent.negatives.insert_or_assign(std::string(name), until);
    parent.handed_out(rt::now(), until);
  }
  return e;
}

void ReplyBuilder::cache_created(Entry& entry, InodeState& inode, Handle handle) {
  FamilyState& fam = *d_.cache.find_family(inode.ino.family());
  if (entry.attr_timeout.count()) return;
  entry.attr_timeout = revocable_timeout(fam);
  if (entry.attr_timeout == Nanos{0}) return;
  inode.kernel_attrs = true;
  if (auto* request = RequestContext::current()) request->note_cached_attributes(inode.ino);
  fam.untaken.emplace(handle, rt::now());
  d_.opens.mark_unused(handle);
}

void ReplyBuilder::note_handle_used(Handle handle) {
  if (!d_.opens.take_unused(handle)) return;
  FamilyState* fam = d_.cache.find_family(d_.opens.file(handle)->ino.family());
  if (fam && fam->untaken.erase(handle) && fam->untaken.empty()) fam->all_taken.notify_all();
}

Nanos ReplyBuilder::attr_timeout(const FamilyState& fam) const {
  if (!d_.locks.contended(fam.family)) return revocable_timeout(fam);
  // A steady process confirms the reply with its next request, so the release need not wait.
  const RequestContext* request = RequestContext::current();
  const bool confirmed_soon = request && request->thread() != 0 && d_.hints.is_steady(fam.family);
  return confirmed_soon ? revocable_timeout(fam) : Nanos{0};
}

Nanos ReplyBuilder::revocable_timeout(const FamilyState& fam) const {
  if (d_.cache.is_releasing(fam.family) || d_.stale_names.contains(fam.family)) return Nanos{0};
  return std::clamp(d_.membership.deadline() - rt::now() - kReplySlack, Nanos{0}, kMaxAttrTimeout);
}

Nanos ReplyBuilder::name_timeout(const FamilyState& fam) const {
  if (d_.locks.contended(fam.family)) return Nanos{0};
  return std::min(revocable_timeout(fam), d_.max_name_timeout);
}

}  // namespace etcfs::fs
