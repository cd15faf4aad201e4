// Directory: the addresses and keys that nodes have published in live/<node>. Only a node's current
// epoch can write that record, so write access to etcd is the one credential of the channel.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <string>

#include "meta/recovering_watch.h"
#include "meta/schema/keys.h"
#include "peer/channel.h"
#include "peer/transport.h"

namespace etcfs::peer {

class Directory {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    std::function<bool(const PeerId&)> is_current;
    std::function<void()> changed;  // also when refresh() is due; must not block
  };
  explicit Directory(Deps deps);

  bool stale() const { return watch_.stale(); }
  Result<void> refresh();  // blocks if stale()
  void stop() { watch_.stop(); }

  // These know only current epochs that have a channel.
  const Contact* find_contact(const PeerId& peer) const;
  std::optional<PeerId> find_owner(const std::string& key) const;

  bool has_ended(const PeerId& peer) const;

 private:
  struct Entry {
    Revision revision;
    Epoch epoch;
    Contact contact;  // empty after a deletion
  };

  Result<void> load();
  void apply(const meta::KeyValue& record);

  const Deps d_;
  const std::string prefix_ = d_.keys.all("live");
  std::map<NodeName, Entry> entries_;
  Revision loaded_at_;
  meta::RecoveringWatch watch_;
};

}  // namespace etcfs::peer
