#include "cluster/fencing/unproven_epochs.h"

#include <spdlog/fmt/fmt.h>

#include <charconv>
#include <map>
#include <optional>

namespace etcfs::cluster {
namespace {

std::string unproven_key(const meta::Keys& keys, const NodeName& node, Epoch epoch) {
  return fmt::format("{}{}/unproven/{:016x}", keys.all("host"), node, epoch.v);
}

std::optional<UnprovenEpoch> parse_unproven(const meta::Keys& keys, const meta::KeyValue& record) {
  const std::string name = record.key.substr(keys.all("host").size());
  const NodeName node = name.substr(0, name.find('/'));
  const std::string digits = name.substr(name.rfind('/') + 1);
  Epoch epoch;
  std::from_chars(digits.data(), digits.data() + digits.size(), epoch.v, 16);
  if (record.key != unproven_key(keys, node, epoch)) return std::nullopt;
  UnprovenEpoch dead{node, meta::decode_beat(record.value).value_or({}), /*replaced=*/true};
  dead.beat.epoch = epoch;
  return dead;
}

}  // namespace

std::string UnprovenEpoch::proving_verb() const {
  return (replaced ? "fenced --earlier " : "fenced ") + node;
}

std::string UnprovenEpoch::why_unbounded() const {
  return beat.write_bound.stated() ? beat.write_bound.unbounded
                                   : "its release does not publish its timeouts";
}

meta::PutOp put_unproven(const meta::Keys& keys, const NodeName& node, const meta::Beat& beat) {
  return {unproven_key(keys, node, beat.epoch), meta::encode(beat), 0};
}

// One transaction, because a join moves a heartbeat from one range to the other.
Result<std::vector<UnprovenEpoch>> load_unproven(meta::Kv& kv, const meta::Keys& keys,
                                                 Time deadline) {
  meta::Txn read;
  for (const char* kind : {"epoch", "beat", "host"})
    read.success.emplace_back(meta::RangeOp{keys.all(kind), meta::prefix_end(keys.all(kind))});
  const meta::TxnOutcome outcome = kv.txn(read, deadline);
  if (!outcome.done()) return outcome.reason;
  std::vector<const meta::RangeReply*> ranges;
  for (const meta::OpReply& op : outcome.reply.ops)
    if (const auto* range = std::get_if<meta::RangeReply>(&op.v)) ranges.push_back(range);
  if (ranges.size() != read.success.size()) return Reason::kUnavailable;

  std::map<NodeName, Epoch> current;
  for (const meta::KeyValue& record : ranges[0]->kvs)
    if (const auto node = keys.parse_node("epoch", record.key))
      current[*node] = meta::decode_epoch(record.value).value_or({});
  std::vector<UnprovenEpoch> unproven;
  for (const meta::KeyValue& record : ranges[1]->kvs) {
    const auto node = keys.parse_node("beat", record.key);
    const auto beat = meta::decode_beat(record.value);
    if (node && beat && !beat->ended && beat->epoch < current[*node])
      unproven.push_back({*node, *beat});
  }
  for (const meta::KeyValue& record : ranges[2]->kvs)
    if (const auto dead = parse_unproven(keys, record)) unproven.push_back(*dead);
  return unproven;
}

Result<void> forget_unproven(meta::Kv& kv, const meta::Keys& keys, const NodeName& node, Epoch last,
                             Time deadline) {
  const meta::DeleteOp erase{unproven_key(keys, node, Epoch{}),
                             unproven_key(keys, node, Epoch{last.v + 1})};
  const meta::TxnOutcome outcome = kv.txn({.success = {erase}}, deadline);
  return outcome.done() ? Result<void>() : outcome.reason;
}

}  // namespace etcfs::cluster
