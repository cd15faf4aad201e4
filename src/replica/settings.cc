#include "replica/settings.h"

#include <fmt/format.h>
#include <xxhash.h>

#include "meta/schema/features.h"
#include "volume/owner_usage.h"

namespace etcfs::replica {
namespace {

using meta::replication::Settings;

constexpr std::size_t kMaxCarriedQuotas = 30'000;  // they fit into one frame

std::uint64_t hash_of(const std::string& text) {
  return text.empty() ? 0 : XXH3_64bits(text.data(), text.size()) | 1;
}

// Volume records store these, so they must be the same in every release.
meta::SettingHashes hashes_of(const Settings& settings) {
  std::string schedule, quotas, storage;
  if (const meta::Schedule counts = settings.schedule; counts.active())
    schedule = fmt::format("{} {} {}", counts.hourly, counts.daily, counts.weekly);
  if (!settings.quotas) quotas = "?";
  for (const auto& [owner, limit] : settings.quotas.value_or(volume::OwnerAmounts()))
    quotas += fmt::format("{} {} {} {};", static_cast<int>(owner.kind), owner.id, limit.blocks,
                          limit.inodes);
  if (settings.max_metadata) storage += fmt::format("m{}", *settings.max_metadata);
  if (settings.overwrite) storage += fmt::format("o{}", static_cast<int>(*settings.overwrite));
  if (settings.cluster_blocks != 0) storage += fmt::format("c{}", settings.cluster_blocks);
  return {hash_of(schedule), hash_of(quotas), hash_of(storage)};
}

// These three return the daemon's warning.
Result<std::string> apply_schedule(Site& copy, const Settings& settings) {
  ETCFS_CHECK(copy.call({.operation = meta::ControlOperation::kSetSchedule,
                         .volume = copy.lineage(),
                         .hourly = settings.schedule.hourly,
                         .daily = settings.schedule.daily,
                         .weekly = settings.schedule.weekly}));
  return std::string();
}

Result<std::string> apply_quotas(Site& copy, const Settings& settings) {
  if (!settings.quotas) return invalid(fmt::format("there are more than {}", kMaxCarriedQuotas));
  ETCFS_TRY(
      const meta::ControlReply now,
      copy.call({.operation = meta::ControlOperation::kListOwners, .volume = copy.lineage()}));
  volume::OwnerAmounts changes = *settings.quotas;
  for (const meta::OwnerInfo& info : now.owners)
    if (changes[info.owner] == info.limit) changes.erase(info.owner);
  for (const auto& [owner, limit] : changes) {
    meta::ControlRequest request{.operation = meta::ControlOperation::kSetOwnerLimit,
                                 .volume = copy.lineage(),
                                 .max_blocks = static_cast<std::uint64_t>(limit.blocks),
                                 .max_inodes = static_cast<std::uint64_t>(limit.inodes),
                                 .without_usage = true};
    (owner.kind == meta::Owner::Kind::kUser ? request.uid : request.gid) = owner.id;
    ETCFS_CHECK(copy.call(request));
  }
  return std::string();
}

Result<std::string> apply_storage(Site& copy, const Settings& settings) {
  ETCFS_CHECK(copy.call({.operation = meta::ControlOperation::kResizeVolume,
                         .volume = copy.lineage(),
                         .max_metadata = settings.max_metadata.value_or(meta::kAutomaticLimit)}));
  if (!settings.overwrite && settings.cluster_blocks == 0) return std::string();
  ETCFS_TRY(const meta::ControlReply reply,
            copy.call({.operation = meta::ControlOperation::kSetVolume,
                       .volume = copy.lineage(),
                       .overwrite = settings.overwrite,
                       .cluster_blocks = settings.cluster_blocks}));
  return reply.message;
}

struct SettingGroup {
  const char* name;
  Result<std::string> (*apply)(Site&, const Settings&);
};
// In the order of meta::SettingHashes.
constexpr std::array kSettingGroups{SettingGroup{"schedule", apply_schedule},
                                    SettingGroup{"quotas", apply_quotas},
                                    SettingGroup{"storage settings", apply_storage}};

}  // namespace

Result<Settings> read_settings(const volume::Catalog& catalog, const meta::VolumeInfo& volume) {
  ETCFS_TRY(const Revision at, catalog.revision());
  ETCFS_TRY(const VolumeId id, catalog.current_number(volume.record.lineage_of(volume.id), at));
  ETCFS_TRY(const auto stored, catalog.volume(id, at));
  const meta::Volume& record = stored.record;
  Settings settings{.schedule = record.schedule,
                    .overwrite = record.overwrite,
                    .cluster_blocks = record.cluster_blocks};
  if (record.metadata_limit == meta::MetadataLimit::kFixed)
    settings.max_metadata = static_cast<std::uint64_t>(record.limit.metadata);
  ETCFS_TRY(settings.quotas, volume::owner_limits(catalog, id, at));
  if (settings.quotas->size() > kMaxCarriedQuotas) settings.quotas.reset();
  return settings;
}

meta::Schedule schedule_after(const meta::Volume& copy, meta::Schedule of_source) {
  return hashes_of({.schedule = of_source})[0] == copy.copy.applied[0] ? copy.schedule : of_source;
}

std::vector<std::string> apply_settings(Site& copy, const Settings& settings) {
  const meta::SettingHashes wanted = hashes_of(settings),
                            before = copy.volume().record.copy.applied;
  if (wanted == before) return {};
  if ((copy.features() & meta::kFeatureCopySettings) == 0)
    return {
        "the replica does not get the volume's settings, because its filesystem lacks the feature "
        "'copy-settings'; run etcfsctl upgrade there"};
  std::vector<std::string> warnings;
  meta::SettingHashes applied = before;
  for (std::size_t n = 0; n < wanted.size(); ++n) {
    if (wanted[n] == before[n]) continue;
    const Result<std::string> done = kSettingGroups[n].apply(copy, settings);
    if (done) applied[n] = wanted[n];
    if (done && !done->empty()) warnings.push_back(*done);
    if (!done)
      warnings.push_back(fmt::format("the replica lacks the volume's {}: {}",
                                     kSettingGroups[n].name, done.message()));
  }
  const auto stored = copy.call({.operation = meta::ControlOperation::kSetCopy,
                                 .volume = copy.lineage(),
                                 .applied = applied});
  if (!stored) warnings.push_back(stored.message());
  return warnings;
}

}  // namespace etcfs::replica
