#include "check/repair/draft.h"

#include <dirent.h>
#include <fmt/format.h>

#include "meta/paged_range.h"
#include "meta/schema/features.h"
#include "meta/schema/usage.h"

namespace etcfs::repair {
namespace {

constexpr std::uint64_t kFamilyLimit = std::uint64_t{1} << 40;
constexpr std::uint64_t kPlausibleFamilies = std::uint64_t{1} << 24;  // of one volume

meta::Inode with_all_extents(const check::Image& image, Ino ino, meta::Inode inode) {
  if (const auto it = image.external.find(ino); it != image.external.end())
    for (const auto& [chunk, extents] : it->second)
      inode.extents.insert(inode.extents.end(), extents.begin(), extents.end());
  return inode;
}

// A backup/ key has no value here, because a repair only removes these keys.
std::map<std::string, std::string> encode_all(const meta::VolumeKeys& keys,
                                              const check::VolumeRecords& records) {
  std::map<std::string, std::string> all;
  for (const auto& [id, volume] : records.volumes) all[keys.volume(id)] = encode(volume);
  for (const auto& [lineage, id] : records.lineages)
    all[keys.lineage(lineage)] = meta::encode_number(id.v);
  for (const auto& [first, block] : records.family_blocks)
    all[keys.family_block(block.volume, first)] =
        encode(meta::VolumeFamilies{block.end.v - first.v, block.spare});
  for (const auto& [id, list] : records.quotas)
    for (const check::QuotaRecord& record : list) all[key_of(keys, record)] = encode(record.amount);
  all[keys.snapshot_counter()] = meta::encode_number(records.next_snapshot.v);
  for (const auto& [id, snapshot] : records.snapshots) all[keys.snapshot(id)] = encode(snapshot);
  for (const auto& [name, id] : records.snapshot_names)
    all[keys.snapshot_name(name.first, name.second)] = meta::encode_number(id.v);
  for (const auto& [id, parts] : records.manifests)
    for (const auto& [part, ranges] : parts)
      all[keys.manifest_part(id, part)] = meta::encode_freed(ranges);
  for (const auto& [id, pins] : records.pins)
    for (const check::PinRecord& record : pins) all[key_of(keys, record)] = record.value;
  for (const auto& [id, chain] : records.chains.members()) all[keys.chain_member(chain, id)];
  for (const auto& [origin, id] : records.clones) all[keys.clone(origin, id)];
  for (const SnapshotId id : records.backups) all[keys.backup(id)];
  for (const auto& [name, job] : records.jobs) all[keys.job(name.first, name.second)] = encode(job);
  return all;
}

}  // namespace

Draft::Draft(const check::Image& image, WallTime now)
    : image_(image),
      paths_(image),
      now_(now),
      volume_records_(image.volume_records),
      family_limit_(has_volumes() ? meta::kFirstViewFamily : Family{kFamilyLimit}) {
  find_unused_families();
}

bool Draft::has_volumes() const { return (image_.features_used & meta::kFeatureVolumes) != 0; }

// A node takes a job over only if the owner's epoch is on record as ended.
void Draft::put_job(meta::JobKind kind, Family number, meta::Job job) {
  job.owner_epoch = Epoch{1};
  const auto node = std::ranges::find_if(
      image_.epochs, [&job](const auto& item) { return item.second > job.owner_epoch; });
  job.owner = node != image_.epochs.end() ? node->first : "etcfsctl-fsck";
  if (node == image_.epochs.end())
    change(Stage::kNodes, image_.keys.epoch(job.owner), meta::encode_epoch(Epoch{2}));
  volume_records_.jobs[{kind, number}] = std::move(job);
}

void Draft::encode_volume_records() {
  const meta::VolumeKeys keys(image_.keys);
  auto before = encode_all(keys, image_.volume_records);
  const auto after = encode_all(keys, volume_records_);
  for (const std::string& key : image_.broken) {
    if (!keys.parse(key)) continue;
    before.erase(key);
    if (!after.contains(key)) change(Stage::kLeftovers, key, std::nullopt);
    report(after.contains(key) ? "rebuilt" : "removed", {},
           fmt::format("{} the undecodable record {}", after.contains(key) ? "replace" : "remove",
                       check::printable(key)));
  }
  for (const auto& [key, value] : after)
    if (const auto old = before.find(key); old == before.end() || old->second != value)
      change(Stage::kVolumes, key, value);
  for (const auto& [key, value] : before)
    if (!after.contains(key)) change(Stage::kLeftovers, key, std::nullopt);
}

void Draft::find_unused_families() {
  Ino last = kRootIno;
  for (const auto& [ino, inode] : image_.inodes) last = std::max(last, ino);
  if (!image_.entries.empty()) last = std::max(last, image_.entries.rbegin()->first);
  if (!image_.external.empty()) last = std::max(last, image_.external.rbegin()->first);
  next_family_ = image_.family_counter.value_or(Family{});
  if (next_family_ > family_limit_) next_family_ = {};
  const auto cover = [&](Family first, Family end) {
    if (next_family_ <= first)
      last = std::max(last, Ino(Family{std::min(end.v, first.v + kPlausibleFamilies) - 1}, 0));
  };
  for (const auto& [first, block] : volume_records_.family_blocks) cover(first, block.end);
  for (const auto& [first, end] : volume_records_.loading) cover(first, end);
  if (next_family_ <= last.family()) {
    // The gap makes it unlikely that the number of a removed directory is used again.
    next_family_.v = std::min(family_limit_.v, last.family().v + meta::kFamilyBlock);
    report("rebuilt", {}, fmt::format("set counter/family to {}", next_family_.v));
  }
  first_new_family_ = next_family_;
}

Family Draft::new_family() {
  if (next_family_ < family_limit_) return Family{next_family_.v++};
  for (;;) {  // only a damaged counter or key gets this far
    const Family family{++reused_family_.v};
    const auto edited = inodes_.lower_bound(Ino(family, 0));
    if (!image_.inodes.last_index(family) &&
        (edited == inodes_.end() || edited->first.family() != family))
      return family;
  }
}

void Draft::for_each_entry(const std::function<void(Ino, std::string_view)>& visit) const {
  std::map<std::pair<Ino, std::string>, bool> changed;  // whether the entry exists afterwards
  for (const auto& [stage, list] : changes_)
    for (const Change& c : list)
      if (const auto key = image_.keys.parse_dirent(c.key))
        changed[{key->directory, std::string(key->name)}] = c.value.has_value();
  for (const auto& [directory, list] : image_.entries)
    for (const check::Entry& entry : list)
      if (!changed.contains({directory, std::string(entry.name)})) visit(directory, entry.name);
  for (const auto& [entry, exists] : changed)
    if (exists) visit(entry.first, entry.second);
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

// The inode gets its stored attributes back, but only the user's if its mode changes.
std::int64_t Draft::omitted_metadata(Ino ino, const meta::Inode& inode) const {
  const auto [all, user] = image_.inodes.xattr_usage(ino);
  const bool keeps_all = all == user || image_.inodes.at(ino).mode == inode.mode;
  return (keeps_all ? all : user) - meta::xattr_usage(inode);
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
  std::map<meta::RecordStart, std::vector<meta::Extent>> chunks, stored;
  if (const auto it = image_.external.find(ino); it != image_.external.end()) stored = it->second;
  if (inode && (inode->external_extents || inode->extents.size() > meta::kInlineExtents)) {
    inode->external_blocks = meta::count_blocks(inode->extents);
    for (const meta::Extent& e : std::exchange(inode->extents, {}))
      chunks[meta::record_for(stored, e.file_block)].push_back(e);
    inode->external_extents = !chunks.empty();
  }
  // Descending: when an extent is split, its tail is stored before its head is shortened.
  for (auto it = chunks.rbegin(); it != chunks.rend(); ++it)
    if (stored[it->first] != it->second)
      change(Stage::kFiles, meta::extents_key(keys, ino, it->first),
             meta::encode_extents(it->second));
  change(Stage::kFiles, keys.inode(ino), inode ? Value(encode(*inode)) : std::nullopt);
  for (const auto& [chunk, extents] : stored)
    if (!chunks.contains(chunk))
      change(Stage::kLeftovers, meta::extents_key(keys, ino, chunk), std::nullopt);
}

Plan Draft::finish() && {
  if (image_.family_counter != next_family_)
    change(Stage::kCounter, image_.keys.family_counter(),
           meta::encode_family_counter(next_family_));
  encode_volume_records();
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

Plan make_plan(const check::Image& image, const check::ManifestStates& manifests,
               const std::set<NodeName>& fenced, WallTime now) {
  Draft draft(image, now);
  Arenas arenas = plan_nodes(draft, fenced);
  const DetachedExtents detached = plan_inodes(draft);
  plan_families(draft);
  const SnapshotBlocks snapshots = plan_snapshots(draft, manifests);
  plan_tree(draft, plan_space(draft, std::move(arenas), detached, snapshots));
  plan_usage(draft);
  plan_owners(draft);
  return std::move(draft).finish();
}

}  // namespace etcfs::repair
