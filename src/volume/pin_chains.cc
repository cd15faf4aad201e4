#include "volume/pin_chains.h"

#include <algorithm>

#include "meta/paged_range.h"
#include "rt/pacer.h"
#include "volume/pins.h"

namespace etcfs::volume {
namespace {

constexpr std::int64_t kChainPinsPerPage = 128, kMembersPerPage = 4000;

// Sets `at` if it is 0.
Result<PinChains> read_members(const RangeReader& read, const meta::VolumeKeys& keys,
                               const std::string& prefix, Revision& at) {
  PinChains chains;
  meta::PagedRange pages({prefix, meta::prefix_end(prefix), kMembersPerPage});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, read(pages.request(), at));
    if (at == Revision{}) at = page.revision;
    pages.advance(page);
    for (const meta::KeyValue& stored : page.kvs)
      if (const auto key = keys.parse(stored.key)) chains.add(key->volume, key->snapshot);
  }
  return chains;
}

// Folds the records of `sources` in one arena into one value for each part.
Result<std::map<std::uint64_t, std::string>> fold_arena(const RangeReader& read,
                                                        const meta::VolumeKeys& keys, ArenaNo arena,
                                                        const std::vector<SnapshotId>& sources,
                                                        Revision at) {
  std::map<std::uint64_t, std::string> parts, damaged;
  rt::Pacer pacer;
  meta::PagedRange pages({keys.pin(arena, sources.front(), 0),
                          keys.pin(arena, sources.back(), UINT32_MAX), kChainPinsPerPage});
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, read(pages.request(), at));
    pages.advance(page);
    for (const meta::KeyValue& stored : page.kvs) {
      const auto key = keys.parse(stored.key);
      if (!key || !std::ranges::binary_search(sources, key->snapshot)) continue;
      pacer.step(parts[key->number].size() + stored.value.size());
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

Result<PinChains> read_chains(const Catalog& catalog, Revision at) {
  return read_members(std::bind_front(&Catalog::read, &catalog), catalog.keys(),
                      catalog.tree_keys().all("chain"), at);
}

Result<std::vector<meta::KeyValue>> read_whole_pins(const RangeReader& read, const meta::Keys& keys,
                                                    VolumeId lineage, SnapshotId id,
                                                    const std::set<ArenaNo>& arenas, Revision at) {
  const meta::VolumeKeys volume_keys(keys);
  std::vector<meta::KeyValue> records;
  if (arenas.empty()) return records;
  ETCFS_TRY(const PinChains chain, read_members(read, volume_keys, volume_keys.chain(lineage), at));
  const std::vector<SnapshotId> sources = chain.sources(id);
  for (const ArenaNo arena : arenas) {
    ETCFS_TRY(auto parts, fold_arena(read, volume_keys, arena, sources, at));
    for (auto& [part, value] : parts)
      records.push_back({.key = volume_keys.pin(arena, id, part), .value = std::move(value)});
  }
  return records;
}

}  // namespace etcfs::volume
