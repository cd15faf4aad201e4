#include "peer/directory.h"

#include "meta/schema/records.h"
#include "rt/rt.h"

namespace etcfs::peer {
namespace {

constexpr Nanos kDirectoryTimeout = 2s;

}  // namespace

Directory::Directory(Deps deps)
    : d_(std::move(deps)),
      watch_(
          d_.kv, prefix_, meta::prefix_end(prefix_),
          [this](const meta::WatchBatch& batch) {
            for (const meta::WatchEvent& event : batch.events)
              if (event.kv.mod_revision > loaded_at_) apply(event.kv);
            if (!batch.events.empty()) d_.changed();
          },
          d_.changed) {}

Result<void> Directory::refresh() {
  return watch_.ensure(rt::now() + kDirectoryTimeout, [this] { return load(); });
}

Result<void> Directory::load() {
  ETCFS_TRY(const meta::RangeReply reply,
            d_.kv.range({prefix_, meta::prefix_end(prefix_)}, {}, rt::now() + kDirectoryTimeout));
  // Events can overtake the read.
  std::erase_if(entries_, [&](const auto& item) { return item.second.revision <= reply.revision; });
  for (const meta::KeyValue& record : reply.kvs) apply(record);
  loaded_at_ = reply.revision;
  d_.changed();
  return {};
}

// A deletion has an empty value. Like a damaged record, it publishes nothing.
void Directory::apply(const meta::KeyValue& record) {
  const auto node = d_.keys.parse_node("live", record.key);
  if (!node || record.mod_revision <= entries_[*node].revision) return;
  const meta::Live live = meta::decode_live(record.value).value_or({});
  entries_[*node] = {record.mod_revision, live.epoch, {live.address, live.peer_key}};
}

const Contact* Directory::find_contact(const PeerId& peer) const {
  const auto found = entries_.find(peer.node);
  if (found == entries_.end()) return nullptr;
  const Entry& entry = found->second;
  const bool usable = entry.epoch == peer.epoch && !entry.contact.key.empty();
  return usable && d_.is_current(peer) ? &entry.contact : nullptr;
}

std::optional<PeerId> Directory::find_owner(const std::string& key) const {
  for (const auto& [node, entry] : entries_)
    if (entry.contact.key == key && find_contact({node, entry.epoch}))
      return PeerId{node, entry.epoch};
  return std::nullopt;
}

bool Directory::has_ended(const PeerId& peer) const {
  const auto found = entries_.find(peer.node);
  return !d_.is_current(peer) || (found != entries_.end() && found->second.epoch > peer.epoch);
}

}  // namespace etcfs::peer
