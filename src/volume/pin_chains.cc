#include "volume/pin_chains.h"

#include <algorithm>

#include "meta/paged_range.h"
#include "volume/pins.h"

namespace etcfs::volume {
namespace {

constexpr std::int64_t kChainPinsPerPage = 128, kMembersPerPage = 4000;

// Folds the records of `sources` in one arena into one value for each part.
Result<std::map<std::uint64_t, std::string>> fold_arena(const Catalog& catalog, ArenaNo arena,
                                                        const std::vector<SnapshotId>& sources,
                                                        Revision at) {
  const meta::VolumeKeys& keys = catalog.keys();
  std::map<std::uint64_t, std::string> parts, damaged;
  meta::PagedRange pages({keys.pin(arena, sources.front(), 0),
                          keys.pin(arena, sources.back(), UINT32_MAX), kChainPinsPerPage});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, catalog.read(pages.request(), at));
    pages.advance(page);
    for (const meta::KeyValue& stored : page.kvs) {
      const auto key = keys.parse(stored.key);
      if (!key || !std::ranges::binary_search(sources, key->snapshot)) continue;
      if (auto sum = toggled_pins(parts[key->number], stored.value); sum && !stored.value.empty())
        parts[key->number] = std::move(*sum);
      else
        damaged[key->number] = stored.value;
    }
  }
  std::erase_if(parts, [](const auto& part) { return part.second.empty(); });
  damaged.merge(parts);
  return damaged;
}

}  // namespace

bool PinChains::add(VolumeId chain, SnapshotId id) {
  if (!chain_of_.try_emplace(id, chain).second) return false;
  chains_[chain].insert(id);
  return true;
}

void PinChains::erase(SnapshotId id) {
  if (const auto member = chain_of_.extract(id)) chains_.at(member.mapped()).erase(id);
}

std::vector<SnapshotId> PinChains::sources(SnapshotId id) const {
  const auto member = chain_of_.find(id);
  if (member == chain_of_.end()) return {id};
  const std::set<SnapshotId>& chain = chains_.at(member->second);
  return {chain.begin(), chain.upper_bound(id)};
}

std::optional<SnapshotId> PinChains::heir(SnapshotId id) const {
  const auto member = chain_of_.find(id);
  if (member == chain_of_.end()) return std::nullopt;
  const std::set<SnapshotId>& chain = chains_.at(member->second);
  const auto older = chain.upper_bound(id);
  return older == chain.end() ? std::nullopt : std::optional(*older);
}

SnapshotId PinChains::oldest(SnapshotId id) const {
  const auto member = chain_of_.find(id);
  return member == chain_of_.end() ? id : *chains_.at(member->second).rbegin();
}

Result<PinChains> read_chains(const Catalog& catalog, std::optional<VolumeId> only, Revision at) {
  const std::string prefix = only ? catalog.keys().chain(*only) : catalog.tree_keys().all("chain");
  PinChains chains;
  for (meta::PagedRange pages({prefix, meta::prefix_end(prefix), kMembersPerPage});
       !pages.done();) {
    ETCFS_TRY(const meta::RangeReply page, catalog.read(pages.request(), at));
    if (at == Revision{}) at = page.revision;
    pages.advance(page);
    for (const meta::KeyValue& stored : page.kvs)
      if (const auto key = catalog.keys().parse(stored.key)) chains.add(key->volume, key->snapshot);
  }
  return chains;
}

Result<std::vector<meta::KeyValue>> read_whole_pins(const Catalog& catalog, VolumeId volume,
                                                    SnapshotId id, const std::set<ArenaNo>& arenas,
                                                    Revision at) {
  std::vector<meta::KeyValue> records;
  if (arenas.empty()) return records;
  ETCFS_TRY(const PinChains chain, read_chains(catalog, volume, at));
  const std::vector<SnapshotId> sources = chain.sources(id);
  for (const ArenaNo arena : arenas) {
    ETCFS_TRY(auto parts, fold_arena(catalog, arena, sources, at));
    for (auto& [part, value] : parts)
      records.push_back({.key = catalog.keys().pin(arena, id, part), .value = std::move(value)});
  }
  return records;
}

}  // namespace etcfs::volume
