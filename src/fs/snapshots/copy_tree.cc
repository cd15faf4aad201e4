#include "fs/snapshots/copy_tree.h"

#include "volume/replicas.h"

namespace etcfs::fs {
namespace {

// The offsets of a listing name its snapshot, so that a switch never mixes two of them.
constexpr unsigned kPositionBits = 25;
constexpr std::uint64_t kPositionMask = (std::uint64_t{1} << kPositionBits) - 1;
constexpr std::uint64_t kAfterDots = 2;

bool is_unreadable(Reason reason) {
  return reason == Reason::kCorrupt || reason == Reason::kIo || reason == Reason::kMedia;
}

}  // namespace

bool CopyTree::may_be_copy(Ino ino) const {
  if (!ino.is_directory()) return false;
  const VolumeAccess::State state = d_.access.state(ino.family());
  if (state == VolumeAccess::State::kWritable || state == VolumeAccess::State::kReplaced)
    return false;
  const auto known = volumes_.find(ino.family());
  return known == volumes_.end() || known->second.record.has_value();
}

// The kernel must ask again before it uses the attributes. It stores them nevertheless, where a
// concurrent permission check may find them. The live root admits only root.
void CopyTree::correct(Ino ino, Attr& attr, Nanos& timeout) const {
  if (!may_be_copy(ino)) return;
  timeout = {};
  if (const auto known = volumes_.find(ino.family()); known != volumes_.end())
    attr = known->second.attr.value_or(attr);
}

Result<Entry> CopyTree::corrected(Result<Entry> entry) const {
  if (entry) correct(entry->ino, entry->attr, entry->attr_timeout);
  return entry;
}

DirFiller CopyTree::corrected(const DirFiller& fill) const {
  return [this, &fill](const DirItem& item) {
    if (!item.entry || !may_be_copy(item.ino)) return fill(item);
    const Entry entry = *corrected(*item.entry);
    DirItem changed = item;
    changed.entry = &entry;
    return fill(changed);
  };
}

Result<CopyTree::Copy*> CopyTree::find(VolumeId id) {
  if (!volumes_.contains(id)) {
    auto stored = d_.catalog.volume(id);
    if (!stored) return stored.error() == Reason::kNotFound ? Reason::kStale : stored.error();
    const auto [copy, added] = volumes_.try_emplace(id);
    if (added && stored->record.replica.copy_of != 0) copy->second.record = stored->record;
  }
  return &volumes_.at(id);
}

Revision CopyTree::intent_for(VolumeId id) const {
  const StoredJob* intent = d_.board.intent();
  return intent && intent->record.volume == id ? intent->created : Revision{};
}

// A switch deletes an intent, which waits until this node has seen it or has lost its lease.
Result<bool> CopyTree::is_current(VolumeId id, const Copy& copy) const {
  ETCFS_CHECK(d_.lease.wait());
  const Revision intent = intent_for(id);
  if (copy.intent != intent) return false;
  if (intent == Revision{}) return copy.board == d_.board.revision();
  ETCFS_TRY(const auto stored, d_.board.read(JobKind::kCreate, {}));
  return stored && stored->created == intent && copy.intent == intent;
}

Result<Ino> CopyTree::content_of(Ino ino) {
  if (!may_be_copy(ino)) return ino;
  const VolumeId id = ino.family();
  ETCFS_TRY(Copy* const copy, find(id));
  if (!copy->record) return ino;
  ETCFS_TRY(const bool current, is_current(id, *copy));
  if (current) return copy->content;
  const Revision board = d_.board.revision(), intent = intent_for(id);
  ETCFS_TRY(const auto shown, volume::shown_snapshot(d_.catalog, id, *copy->record));
  const Ino content = shown ? Ino(Family{shown->id.v - shown->record.families}, 0) : ino;
  if (board >= copy->board) {
    copy->content = content;
    copy->board = board;
    copy->intent = intent;
  }
  return content;
}

Result<std::uint32_t> CopyTree::flags(Ino ino) {
  ETCFS_TRY(const Ino content, content_of(ino));
  return tree_of(content).flags(content);
}

Result<std::string> CopyTree::getxattr(Ino ino, std::string_view name) {
  ETCFS_TRY(const Ino content, content_of(ino));
  return tree_of(content).getxattr(content, name);
}

Result<std::string> CopyTree::listxattr(const Caller& caller, Ino ino) {
  ETCFS_TRY(const Ino content, content_of(ino));
  return tree_of(content).listxattr(caller, content);
}

Result<AttrReply> CopyTree::getattr(Ino root) {
  if (!may_be_copy(root)) return d_.live.getattr(root);
  ETCFS_TRY(const Ino content, content_of(root));
  Result<AttrReply> found = tree_of(content).getattr(content);
  // The other snapshots and the commands need a root, even if the shown manifest is damaged.
  if (!found && content != root && is_unreadable(found.error())) found = d_.live.getattr(root);
  ETCFS_TRY(AttrReply reply, std::move(found));
  if (content == root && !may_be_copy(root)) return reply;
  reply.attr.ino = root;
  volumes_.at(root.family()).attr = reply.attr;
  return AttrReply{reply.attr};
}

Result<Entry> CopyTree::lookup(const Caller& caller, Ino root, std::string_view name) {
  if (!may_be_copy(root)) return corrected(d_.live.lookup(caller, root, name));
  ETCFS_TRY(const Ino content, content_of(root));
  if (content == root) return may_be_copy(root) ? Entry{} : d_.live.lookup(caller, root, name);
  ETCFS_TRY(Entry entry, d_.snapshots.lookup(caller, content, name));
  entry.entry_timeout = {};
  return entry;
}

Result<OpenReply> CopyTree::opendir(Ino root) {
  if (!may_be_copy(root)) return d_.live.opendir(root);
  ETCFS_CHECK(find(root.family()));
  ETCFS_TRY(const OpenReply opened, d_.live.opendir(root));
  return may_be_copy(root) ? OpenReply{.handle = opened.handle} : opened;
}

// A program may choose any offset, and must not reach another directory with it.
Result<Ino> CopyTree::listed_root(VolumeId id, std::uint64_t offset) const {
  const Ino content(Family{meta::kFirstSnapshot.v - (offset >> kPositionBits)}, 0);
  ETCFS_TRY(const ViewRef view, d_.views.open(content.family()));
  const bool own = view->record().volume == volumes_.at(id).record->lineage_of(id);
  return own && view->is_in_copy() && view->root() == content ? Result<Ino>(content)
                                                              : Reason::kStale;
}

// Returns whether there is room for more.
Result<bool> CopyTree::list_dots(Ino root, std::uint64_t offset, const DirFiller& fill) {
  bool room = true;
  std::uint64_t position = 0;
  ETCFS_CHECK(d_.live.readdir(root, 0, false, [&](DirItem item) {
    item.next_offset = ++position;
    if (position > offset) room = fill(item);
    return room && position < kAfterDots;
  }));
  return room;
}

Result<void> CopyTree::readdir(Ino root, std::uint64_t offset, bool plus, const DirFiller& fill) {
  ETCFS_TRY(Ino content, content_of(root));
  if (content == root && !may_be_copy(root))
    return d_.live.readdir(root, offset, plus, corrected(fill));
  if (offset < kAfterDots) {
    ETCFS_TRY(const bool room, list_dots(root, offset, fill));
    if (!room) return {};
  }
  if (offset > kPositionMask) {
    ETCFS_TRY(content, listed_root(root.family(), offset));
  }
  if (content == root) return {};
  const std::uint64_t prefix = (meta::kFirstSnapshot.v - content.family().v) << kPositionBits;
  bool too_many = false;
  const auto add = [&](DirItem item) {
    too_many = item.next_offset > kPositionMask;
    if (too_many) return false;
    item.next_offset |= prefix;
    Entry entry;
    if (item.entry) {
      entry = *std::exchange(item.entry, &entry);
      entry.entry_timeout = {};
    }
    return fill(item);
  };
  ETCFS_CHECK(
      d_.snapshots.readdir(content, std::max(offset & kPositionMask, kAfterDots), plus, add));
  return too_many ? Reason::kTooBig : Result<void>();
}

}  // namespace etcfs::fs
