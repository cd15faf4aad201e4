#include "fs/open/open_references.h"

#include <string>

namespace etcfs::fs {

void OpenReferences::publish(Family f, const FileModes& lost, const FileModes& keep,
                             std::vector<meta::Mutation>& out) {
  for (const Ino ino : d_.opens.in_family(f)) {
    const OpenInfo& info = *d_.opens.info(ino);
    if (ino.is_directory() || lost.at(ino.index()) == LockMode::kNone) continue;
    if (!info.witnessed && (info.published || keep.at(ino.index()) != LockMode::kNone)) continue;
    d_.opens.note_published(ino);
    out.push_back(own_record(ino, info));
  }
}

void OpenReferences::publish_all() {
  for (const Ino ino : d_.opens.files()) {
    d_.opens.note_published(ino);
    d_.stream.append({.mutations = {own_record(ino, *d_.opens.info(ino))}});
  }
}

void OpenReferences::publish_execution(Ino ino, const OpenInfo& info) {
  if (info.published && info.executors <= 1)
    d_.stream.append({.mutations = {own_record(ino, info)}});
}

StepNo OpenReferences::withdraw(Ino ino) {
  meta::Step step;
  step.erase(d_.keys.hold(ino, d_.guard.node()));
  return d_.stream.append(std::move(step));
}

bool OpenReferences::lacks_witness(Ino ino) const {
  const OpenInfo* info = d_.opens.info(ino);
  return info && !info->witnessed;
}

void OpenReferences::store_witness(Ino ino) {
  if (!lacks_witness(ino)) return;
  d_.opens.note_witnessed(ino);
  d_.stream.append({.mutations = {own_record(ino, *d_.opens.info(ino))}});
}

OpenReferences::ErasedWitnesses OpenReferences::erase_witnesses(Ino ino) {
  ErasedWitnesses erased;
  FamilyState* fam = d_.cache.find_family(ino.family());
  if (!fam) return erased;
  for (const auto& [node, value] : fam->peers.take_witnesses(ino)) {
    const std::string key = d_.keys.hold(ino, node);
    if (node == d_.guard.node()) {
      const OpenInfo* info = d_.opens.info(ino);
      if (info && (info->published || info->witnessed)) continue;  // this epoch has replaced it
      erased.own = meta::decode_hold(value).value_or(Epoch{});
      withdraw(ino);
      continue;
    }
    if (const auto epoch = meta::decode_hold(value)) erased.epochs.emplace_back(node, *epoch);
    // That node may have joined again and stored a new reference.
    const meta::Txn unless_replaced{
        .compares = {{.target = meta::Compare::Target::kValue, .key = key, .value = value}},
        .success = {meta::DeleteOp{key, {}}}};
    erased.others =
        d_.stream.append({.conditional = {std::make_shared<meta::Txn>(unless_replaced)}});
  }
  return erased;
}

void OpenReferences::load(FamilyState& fam, const FileModes& fresh,
                          const std::vector<meta::KeyValue>& records) {
  const auto is_fresh = [&](Ino ino) { return fresh.at(ino.index()) != LockMode::kNone; };
  std::vector<std::pair<Ino, NodeName>> stale;
  for (const auto& kv : records) {
    auto key = d_.keys.parse_hold(kv.key);
    auto epoch = meta::decode_hold(kv.value);
    if (key && key->ino.is_directory()) {
      const Epoch of = epoch.value_or(Epoch{UINT64_MAX});
      if (key->node != d_.guard.node() && d_.membership.is_current(key->node, of))
        fam.peers.add_sender(key->node, of);
      continue;
    }
    if (!key || !is_fresh(key->ino)) continue;
    if (!epoch) {  // it may belong to a live node, so it counts
      d_.damage.report(kv.key, "invalid open reference", key->ino);
      fam.peers.add_open({key->ino, key->node}, Epoch{UINT64_MAX});
      continue;
    }
    // A release clears the flag, so its epoch has ended even if this node has not heard of that.
    if (meta::decode_hold_locking(kv.value).value_or(false)) {
      fam.peers.add_witness({key->ino, key->node}, kv.value);
      continue;
    }
    if (key->node == d_.guard.node() ? *epoch == d_.guard.epoch()
                                     : d_.membership.is_current(key->node, *epoch)) {
      if (key->node != d_.guard.node()) fam.peers.add_open({key->ino, key->node}, *epoch);
    } else {
      stale.emplace_back(key->ino, key->node);
    }
  }
  erase_stale(std::move(stale));
}

Result<bool> OpenReferences::refresh(Ino ino) {
  ETCFS_CHECK(d_.stream.wait_committed(d_.stream.last_appended()));
  const std::string prefix = d_.keys.holds(ino);
  const FamilyState* before = d_.cache.find_family(ino.family());
  if (!before) return false;
  const std::uint64_t began = next_generation();
  ETCFS_TRY(auto reply, d_.reader.range({.key = prefix, .end = meta::prefix_end(prefix)}));
  FamilyState* fam = d_.cache.find_family(ino.family());
  if (!fam || fam->files.has_moved(ino.index(), began)) return false;
  fam->peers.erase_opens([&](const PeerRecords::Holder& holder, Epoch) {
    if (holder.first != ino) return false;
    for (const auto& kv : reply.kvs)
      if (auto key = d_.keys.parse_hold(kv.key); key && key->node == holder.second) {
        auto epoch = meta::decode_hold(kv.value);
        return epoch && !d_.membership.is_current(key->node, *epoch);
      }
    return true;
  });
  return true;
}

void OpenReferences::drop_dead_nodes() {
  for (auto& [f, fam] : d_.cache.families()) {
    std::vector<std::pair<Ino, NodeName>> stale;
    fam->peers.erase_opens([&](const PeerRecords::Holder& holder, Epoch epoch) {
      if (d_.membership.is_current(holder.second, epoch)) return false;
      stale.push_back(holder);
      return true;
    });
    erase_stale(std::move(stale));
    fam->peers.erase_senders([this](const NodeName& node, const PeerRecords::Sender& sender) {
      return !d_.membership.is_current(node, sender.epoch);
    });
  }
}

StepNo OpenReferences::register_sender(Family f) {
  return d_.stream.append({.mutations = {own_record(Ino(f, 0), {})}});
}

void OpenReferences::unregister_sender(Family f) {
  for (const Ino ino : d_.opens.in_family(f))
    if (!ino.is_directory()) publish_unlocked(ino);
  withdraw(Ino(f, 0));
}

// The reference of a locked file is stored by the release.
void OpenReferences::publish_unlocked(Ino file) {
  const OpenInfo& info = *d_.opens.info(file);
  if (info.published || info.witnessed || d_.cache.file_lock(file) != LockMode::kNone) return;
  d_.opens.note_published(file);
  d_.stream.append({.mutations = {own_record(file, info)}});
}

// The sender may replace a reference of its previous epoch, which erase_stale() must then not
// erase.
void OpenReferences::note_sender(FamilyState& fam, const NodeName& node, Epoch epoch) {
  const auto known = fam.peers.senders().find(node);
  if (known == fam.peers.senders().end() || known->second.epoch != epoch)
    fam.peers.erase_opens([&](const PeerRecords::Holder& holder, Epoch of) {
      return holder.second == node && of < epoch;
    });
  fam.peers.add_sender(node, epoch);
}

Result<OpenReferences::Senders> OpenReferences::refresh_senders(Family f) {
  ETCFS_CHECK(d_.stream.sync());
  const std::uint64_t began = next_generation();
  ETCFS_TRY(const auto reply, d_.reader.range({.key = d_.keys.family_holds_first(f),
                                               .end = d_.keys.family_holds_end(f)}));
  FamilyState* fam = d_.cache.find_family(f);
  Senders out;
  for (const meta::KeyValue& kv : reply.kvs) {
    const auto key = d_.keys.parse_hold(kv.key);
    const Epoch epoch = meta::decode_hold(kv.value).value_or(Epoch{UINT64_MAX});
    if (!key || key->node == d_.guard.node() || !d_.membership.is_current(key->node, epoch))
      continue;
    if (key->ino.is_directory()) {
      out.registered.insert(key->node);
    } else if (!meta::decode_hold_locking(kv.value).value_or(false)) {
      out.open.insert(key->ino);
      if (fam && fam->peers.senders().contains(key->node))
        fam->peers.replace_open({key->ino, key->node}, epoch);
    }
  }
  // A sender that was noted during the read may have registered again.
  if (fam)
    fam->peers.erase_senders([&](const NodeName& node, const PeerRecords::Sender& sender) {
      return sender.noted < began && !out.registered.contains(node);
    });
  return out;
}

Result<bool> OpenReferences::runs_elsewhere(Ino ino) const {
  const std::string prefix = d_.keys.holds(ino);
  ETCFS_TRY(const auto holds, d_.reader.range({.key = prefix, .end = meta::prefix_end(prefix)}));
  for (const meta::KeyValue& hold : holds.kvs) {
    const auto key = d_.keys.parse_hold(hold.key);
    if (!key || key->node == d_.guard.node()) continue;
    ETCFS_TRY(const Epoch epoch, meta::decode_hold(hold.value));
    ETCFS_TRY(const bool executing, meta::decode_hold_executing(hold.value));
    if (executing && d_.membership.is_current(key->node, epoch)) return true;
  }
  return false;
}

meta::Mutation OpenReferences::own_record(Ino ino, const OpenInfo& info) const {
  return {d_.keys.hold(ino, d_.guard.node()),
          meta::encode_hold(d_.guard.epoch(), info.executors > 0, info.witnessed)};
}

// References of ended epochs are deleted only under the exclusive lock. Nobody can replace them
// then, and the deletion precedes the release in the commit stream.
void OpenReferences::erase_stale(std::vector<std::pair<Ino, NodeName>> stale) {
  std::erase_if(stale, [&](const auto& v) {
    const Ino ino = v.first;
    return d_.cache.file_lock(ino) != LockMode::kExclusive;
  });
  const std::size_t batch = d_.stream.limits().txn_ops / 2;
  for (std::size_t at = 0; at < stale.size();) {
    meta::Step step;
    for (; at < stale.size() && step.mutations.size() < batch; ++at)
      step.erase(d_.keys.hold(stale[at].first, stale[at].second));
    d_.stream.append(std::move(step));
  }
}

}  // namespace etcfs::fs
