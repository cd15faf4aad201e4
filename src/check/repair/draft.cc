#include "check/repair/draft.h"

#include <dirent.h>
#include <fmt/format.h>

#include "meta/paged_range.h"

namespace etcfs::repair {
namespace {

constexpr std::uint64_t kFamilyLimit = std::uint64_t{1} << 40;

meta::Inode with_all_extents(const check::Image& image, Ino ino, meta::Inode inode) {
  if (const auto it = image.external.find(ino); it != image.external.end())
    for (const auto& [chunk, extents] : it->second)
      inode.extents.insert(inode.extents.end(), extents.begin(), extents.end());
  return inode;
}

}  // namespace

Draft::Draft(const check::Image& image, WallTime now) : image_(image), paths_(image), now_(now) {
  find_unused_families();
}

void Draft::find_unused_families() {
  Ino last = kRootIno;
  for (const auto& [ino, inode] : image_.inodes) last = std::max(last, ino);
  if (!image_.entries.empty()) last = std::max(last, image_.entries.rbegin()->first);
  if (!image_.external.empty()) last = std::max(last, image_.external.rbegin()->first);
  next_family_ = image_.family_counter.value_or(Family{});
  if (next_family_ <= last.family()) {
    // The gap makes it unlikely that the number of a removed directory is used again.
    next_family_.v = std::min(kFamilyLimit, last.family().v + meta::kFamilyBlock);
    report("rebuilt", {}, fmt::format("set counter/family to {}", next_family_.v));
  }
  first_new_family_ = next_family_;
}

Family Draft::new_family() {
  if (next_family_.v < kFamilyLimit) return Family{next_family_.v++};
  for (;;) {  // only a damaged counter or key gets this far
    const Family family{++reused_family_.v};
    const auto edited = inodes_.lower_bound(Ino(family, 0));
    if (!image_.inodes.last_index(family) &&
        (edited == inodes_.end() || edited->first.family() != family))
      return family;
  }
}

void Draft::for_each_inode(const Visitor& visit) {
  std::vector<Ino> edited;
  for (const auto& [ino, record] : inodes_) edited.push_back(ino);
  for (auto [ino, record] : image_.inodes) {
    if (inodes_.contains(ino)) continue;
    meta::Inode whole = with_all_extents(image_, ino, std::move(record));
    visit(ino, whole);
  }
  for (const Ino ino : edited)
    if (auto record = inodes_.at(ino)) visit(ino, *record);
}

std::optional<meta::Inode> Draft::inode(Ino ino) const {
  if (const auto it = inodes_.find(ino); it != inodes_.end()) return it->second;
  auto stored = image_.inodes.find(ino);
  if (!stored) return std::nullopt;
  return with_all_extents(image_, ino, std::move(*stored));
}

void Draft::store(Ino ino, std::optional<meta::Inode> inode) { inodes_[ino] = std::move(inode); }

std::uint32_t Draft::type_of(Ino ino) const {
  const auto type = [](const std::optional<meta::Inode>& v) { return v ? IFTODT(v->mode) : 0; };
  const auto it = inodes_.find(ino);
  return it != inodes_.end() ? type(it->second) : type(image_.inodes.find(ino));
}

meta::Inode Draft::private_inode(std::uint32_t type) const {
  meta::Inode inode;
  inode.mode = DTTOIF(type) | (type == DT_DIR ? 0700 : 0600);
  inode.nlink = type == DT_DIR ? 2 : 1;
  inode.atime = inode.mtime = inode.ctime = inode.btime = now_;
  if (type == DT_DIR) inode.next_cookie = meta::kFirstCookie;
  return inode;
}

void Draft::change(Stage stage, std::string key, Value value) {
  changes_[stage].push_back({std::move(key), std::move(value)});
}

void Draft::report(std::string_view code, std::string path, std::string message) {
  plan_.actions.push_back({code, std::move(path), std::move(message)});
}

void Draft::encode_file(Ino ino, std::optional<meta::Inode> inode) {
  const meta::Keys& keys = image_.keys;
  std::map<std::uint32_t, std::vector<meta::Extent>> chunks, stored;
  if (const auto it = image_.external.find(ino); it != image_.external.end()) stored = it->second;
  if (inode && (inode->external_extents || inode->extents.size() > meta::kInlineExtents)) {
    for (const meta::Extent& e : std::exchange(inode->extents, {}))
      chunks[meta::extent_chunk(e.file_block)].push_back(e);
    inode->external_extents = !chunks.empty();
  }
  // Descending: when an extent is split, its tail is stored before its head is shortened.
  for (auto it = chunks.rbegin(); it != chunks.rend(); ++it)
    if (stored[it->first] != it->second)
      change(Stage::kFiles, keys.extents(ino, it->first), meta::encode_extents(it->second));
  change(Stage::kFiles, keys.inode(ino), inode ? Value(encode(*inode)) : std::nullopt);
  for (const auto& [chunk, extents] : stored)
    if (!chunks.contains(chunk)) change(Stage::kLeftovers, keys.extents(ino, chunk), std::nullopt);
}

Plan Draft::finish() && {
  if (image_.family_counter != next_family_)
    change(Stage::kCounter, image_.keys.family_counter(),
           meta::encode_family_counter(next_family_));
  // New files first: a salvage file must be stored before the damaged file loses the extents.
  for (const bool stored : {false, true})
    for (auto& [ino, record] : inodes_)
      if (stored == (image_.inodes.contains(ino) || image_.external.contains(ino)))
        encode_file(ino, std::move(record));
  std::map<std::string_view, const Change*> last;  // of two changes of a key, the later one counts
  for (const auto& [stage, list] : changes_)
    for (const Change& c : list) last[c.key] = &c;
  for (const auto& [stage, list] : changes_)
    for (const Change& c : list)
      if (last.at(c.key) == &c) plan_.changes.push_back(c);
  return std::move(plan_);
}

Plan make_plan(const check::Image& image, const std::set<NodeName>& fenced, WallTime now) {
  Draft draft(image, now);
  Arenas arenas = plan_nodes(draft, fenced);
  const DetachedExtents detached = plan_inodes(draft);
  plan_tree(draft, plan_space(draft, std::move(arenas), detached));
  return std::move(draft).finish();
}

}  // namespace etcfs::repair
