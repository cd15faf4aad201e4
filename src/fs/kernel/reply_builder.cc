#include "fs/kernel/reply_builder.h"

#include <algorithm>
#include <cstdint>

#include "fs/file/attributes.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/lifecycle/request_context.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kMaxAttrTimeout = 10s;
// The kernel looks a name up before it creates it, and holds the directory's lock while the CREATE
// waits for the exclusive lock. A release can then only wait for the negative entry to expire.
constexpr Nanos kSharedNegativeTimeout = 100ms;

}  // namespace

void ReplyBuilder::note_cached(InodeState& inode) {
  KernelCopies::note_attributes(inode);
  if (auto* request = RequestContext::current()) request->note_cached_attributes(inode.ino);
}

AttrReply ReplyBuilder::reply_of(InodeState& inode, Nanos timeout) {
  if (timeout.count()) note_cached(inode);
  AttrReply reply{attributes_of(inode, d_.io), timeout};
  if (inode.is_dir()) d_.cache.hide_uncommitted(inode, reply.attr);
  return reply;
}

AttrReply ReplyBuilder::reply_of(InodeState& inode) {
  FamilyState* fam = inode.gone() ? nullptr : d_.cache.find_family(inode.ino.family());
  const AttrReply r = reply_of(inode, fam ? attr_timeout(*fam) : Nanos{0});
  if (r.attr_timeout.count()) d_.cached.note_attributes(*fam);
  return r;
}

AttrReply ReplyBuilder::getattr_reply(InodeState& inode) {
  if (inode.gone() || !d_.kernel.orders_attributes()) return reply_of(inode);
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
  if (e.entry_timeout.count()) d_.cached.note_name(parent, entry, e.entry_timeout);
  return e;
}

Entry ReplyBuilder::negative(FamilyState& parent, std::string_view name) {
  Entry e;
  e.entry_timeout = name_timeout(parent);
  if (d_.locks.usable(parent.family).names != LockMode::kExclusive)
    e.entry_timeout = std::min(e.entry_timeout, kSharedNegativeTimeout);
  if (e.entry_timeout.count()) d_.cached.note_absent(parent, name, e.entry_timeout);
  return e;
}

void ReplyBuilder::cache_created(Entry& entry, InodeState& inode, Handle handle) {
  FamilyState& fam = *d_.cache.find_family(inode.ino.family());
  if (entry.attr_timeout.count()) return;
  entry.attr_timeout = revocable_timeout(fam);
  if (entry.attr_timeout == Nanos{0}) return;
  note_cached(inode);
  CachedReplies::note_created(fam, handle);
}

Nanos ReplyBuilder::attr_timeout(const FamilyState& fam) const {
  if (!d_.locks.contended(fam.family)) return revocable_timeout(fam);
  // A steady process confirms the reply with its next request, so the release need not wait.
  const RequestContext* request = RequestContext::current();
  const bool confirmed_soon = request && request->thread() != 0 && d_.sharing.is_steady(fam.family);
  return confirmed_soon ? revocable_timeout(fam) : Nanos{0};
}

Nanos ReplyBuilder::revocable_timeout(const FamilyState& fam) const {
  if (d_.cache.is_changed_by_peers(fam.family)) return Nanos{0};
  if (d_.cache.is_releasing(fam.family) || d_.stale_names.contains(fam.family)) return Nanos{0};
  return std::clamp(d_.membership.deadline() - rt::now() - kReplySlack, Nanos{0}, kMaxAttrTimeout);
}

Nanos ReplyBuilder::name_timeout(const FamilyState& fam) const {
  // Without expiry, each release would wait for the timeout.
  if (d_.kernel.can_expire_names() ? d_.locks.names_contended(fam.family)
                                   : d_.locks.contended(fam.family))
    return Nanos{0};
  return std::min(revocable_timeout(fam), d_.max_name_timeout);
}

}  // namespace etcfs::fs
