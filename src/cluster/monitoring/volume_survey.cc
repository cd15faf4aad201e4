#include "cluster/monitoring/volume_survey.h"

#include <algorithm>

#include "meta/paged_range.h"
#include "meta/schema/usage.h"
#include "rt/rt.h"

namespace etcfs::cluster {
namespace {

constexpr std::int64_t kSurveyPageKeys = 1000;
constexpr Nanos kSurveyReadTimeout = 10s;

// The start of the next period. A schedule that has made no snapshot is due since the beginning.
std::optional<std::int64_t> next_scheduled(const meta::Volume& volume, std::uint64_t last_hour) {
  if (volume.replica.copy_of != 0) return std::nullopt;  // its schedule pauses
  for (const meta::SchedulePeriod& period : meta::kSchedulePeriods) {
    if (volume.schedule.*period.count == 0) continue;
    if (last_hour == 0) return volume.created;
    return static_cast<std::int64_t>(((period.of(last_hour) + 1) * period.hours - period.offset) *
                                     3600);
  }
  return std::nullopt;
}

}  // namespace

void VolumeSurvey::History::add(const meta::Snapshot& snapshot) {
  ++count;
  newest = std::max(newest.value_or(snapshot.created), snapshot.created);
  scheduled_hour = std::max(scheduled_hour, snapshot.scheduled_hour);
  if (!snapshot.replica) return;
  const meta::ReplicaMark& mark = *snapshot.replica;
  Link& link = links[mark.link];
  if (mark.state == meta::ReplicaState::kSending) {
    link.sending = true;
  } else if (!link.confirmed || std::pair(mark.generation, mark.taken) >
                                    std::pair(link.confirmed->generation, link.confirmed->taken)) {
    link.confirmed = mark;
    link.usage = snapshot.usage;
    link.clone_bytes = meta::etcd_bytes_of_clone(snapshot);
  }
}

// A link that has completed no transfer counts from the volume's creation, because each failed
// attempt replaces its snapshot. A promoted copy keeps the snapshots of a link that has ended.
std::optional<std::int64_t> VolumeSurvey::History::stalest_link(const meta::Volume& volume) const {
  const std::uint64_t incoming = volume.replica.copy_of;
  std::optional<std::int64_t> stalest;
  if (incoming != 0 && !links.contains(incoming)) stalest = volume.created;
  for (const auto& [id, link] : links) {
    if (id != incoming && !link.sending && link.confirmed->state == meta::ReplicaState::kReceived)
      continue;
    const std::int64_t taken = link.confirmed ? link.confirmed->taken : volume.created;
    stalest = std::min(stalest.value_or(taken), taken);
  }
  return stalest;
}

Result<Nanos> VolumeSurvey::scan(std::string_view kind, const Visitor& visit,
                                 const std::string& end) {
  const std::string prefix = keys_.all(kind);
  const meta::VolumeKeys parser(keys_);
  Nanos cost{0};
  meta::PagedRange pages({prefix, end.empty() ? meta::prefix_end(prefix) : end, kSurveyPageKeys});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page,
              kv_.range(pages.request(), revision_, rt::now() + kSurveyReadTimeout));
    if (revision_ == Revision{}) revision_ = page.revision;
    pages.advance(page);
    cost += Nanos(1s) / kKeysPerSecond * std::ssize(page.kvs);
    for (const meta::KeyValue& stored : page.kvs)
      if (const auto key = parser.parse(stored.key)) visit(*key, stored.value);
  }
  return cost;
}

Result<void> VolumeSurvey::read_jobs() {
  reclaimed_.clear();
  temporary_.clear();
  ETCFS_CHECK(scan("job", [this](const meta::VolumeKey& key, std::string_view) {
    if (key.job == meta::JobKind::kReclaim) reclaimed_.insert(VolumeId{key.number});
    if (key.job == meta::JobKind::kTemporary) temporary_.insert(SnapshotId{key.number});
  }));
  return {};
}

Result<void> VolumeSurvey::read_volumes() {
  std::map<VolumeId, Live> found;
  const auto add_volume = [&](const meta::VolumeKey& key, std::string_view value) {
    if (auto record = meta::decode_volume(value);
        record && !record->replaced && !reclaimed_.contains(key.volume))
      found[key.volume].record = std::move(*record);
  };
  const auto add_usage = [&found](const meta::VolumeKey& key, std::string_view value) {
    using Kind = meta::VolumeKey::Kind;
    const auto volume = found.find(key.volume);
    if (volume == found.end() || (key.kind != Kind::kUsage && key.kind != Kind::kFoldedUsage))
      return;
    meta::Amount& usage = volume->second.usage;
    usage = usage + meta::decode_amount(value).value_or(meta::Amount{});
  };
  const Time begin = rt::now();
  ETCFS_TRY(const Nanos records, scan("volume", add_volume));
  ETCFS_TRY(const Nanos usage, found.empty() ? Nanos{0} : scan("quota", add_usage));
  volumes_ = std::move(found);
  volumes_due_ = begin + records + usage;
  return {};
}

// Snapshots are created one at a time and their numbers descend, so the new ones are the first.
Result<void> VolumeSurvey::read_snapshots(bool only_new) {
  auto histories = only_new ? histories_ : std::map<VolumeId, History>();
  auto newest = only_new ? newest_snapshot_ : std::nullopt;
  const auto add = [&](const meta::VolumeKey& key, std::string_view value) {
    newest = std::min(newest.value_or(key.snapshot), key.snapshot);
    if (const auto record = meta::decode_snapshot(value);
        record && !record->removed && !temporary_.contains(key.snapshot))
      histories[record->volume].add(*record);
  };
  const Time begin = rt::now();
  const std::string end = newest ? meta::VolumeKeys(keys_).snapshot(*newest) : "";
  ETCFS_TRY(const Nanos cost, scan("snapshot", add, end));
  histories_ = std::move(histories);
  newest_snapshot_ = newest;
  if (!only_new) snapshots_due_ = begin + cost;
  return {};
}

Result<void> VolumeSurvey::update() {
  revision_ = {};
  ETCFS_CHECK(read_jobs());
  if (rt::now() >= volumes_due_) ETCFS_CHECK(read_volumes());
  return volumes_.empty() ? Result<void>() : read_snapshots(rt::now() < snapshots_due_);
}

std::vector<VolumeState> VolumeSurvey::volumes() const {
  std::vector<VolumeState> states;
  const History none;
  for (const auto& [id, volume] : volumes_) {
    const meta::Volume& record = volume.record;
    const auto found = histories_.find(record.lineage_of(id));
    const History& history = found == histories_.end() ? none : found->second;
    states.push_back({.lineage = record.lineage_of(id),
                      .name = record.name,
                      .usage = volume.usage,
                      .limit = record.limit,
                      .counts_metadata = record.metadata_limit != meta::MetadataLimit::kUncounted,
                      .snapshots = history.count,
                      .last_snapshot = history.newest,
                      .snapshot_due = next_scheduled(record, history.scheduled_hour),
                      .replicated = history.stalest_link(record)});
    // The files of a copy are those of its newest received snapshot.
    if (const auto shown = history.links.find(record.replica.copy_of);
        shown != history.links.end()) {
      states.back().usage.blocks = shown->second.usage.blocks;
      states.back().usage.inodes = shown->second.usage.inodes;
      states.back().promotion_bytes = shown->second.clone_bytes;
    }
  }
  return states;
}

}  // namespace etcfs::cluster
