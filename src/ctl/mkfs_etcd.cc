#include "ctl/mkfs_etcd.h"

#include <sys/stat.h>

#include <algorithm>
#include <map>

#include "ctl/progress/waiting.h"
#include "meta/etcd/exposure.h"
#include "meta/paged_range.h"
#include "meta/schema/features.h"
#include "meta/schema/repair_mark.h"
#include "meta/schema/stamps.h"
#include "rt/rt.h"

namespace etcfs::ctl {
namespace {

constexpr int kMkfsAttempts = 5;               // of a transaction whose outcome stays unknown
constexpr std::size_t kEpochsAtOnce = 50;      // well below etcd's 128 operations
constexpr std::int64_t kKeysPerPiece = 5'000;  // of a removal: one etcd transaction each

// The two parts of the prefix around epoch/.
struct Span {
  std::string begin, end;
};
std::vector<Span> spans(const meta::Keys& keys) {
  const std::string epochs = keys.all("epoch");
  return {{keys.prefix(), epochs}, {meta::prefix_end(epochs), meta::prefix_end(keys.prefix())}};
}

// A restore or a repair compares its key in each transaction, so it ends when that is deleted.
std::vector<std::string> vital_keys(const meta::Keys& keys) {
  return {keys.super(), meta::restore_key(keys), meta::repair_key(keys)};
}

Result<std::map<NodeName, Revision>> load_beats(meta::Kv& kv, const meta::Keys& keys, Time deadline,
                                                Liveness& life) {
  meta::RangeOp op;
  op.key = keys.all("beat");
  op.end = meta::prefix_end(op.key);
  ETCFS_TRY(const meta::RangeReply reply, kv.range(op, Revision{}, deadline));
  life.beats = reply.revision;
  life.may_write.clear();
  std::map<NodeName, Revision> beats;
  for (const meta::KeyValue& item : reply.kvs) {
    const auto node = keys.parse_node("beat", item.key);
    if (!node) continue;
    beats[*node] = item.mod_revision;
    const auto beat = meta::decode_beat(item.value);
    if (!beat || !beat->ended) life.may_write.push_back(*node);
  }
  return beats;
}

// Removes [begin, end) by pieces; each piece may be repeated, so an unknown outcome is tried again.
// An earlier try may still arrive when the next filesystem stands there, or is being restored or
// repaired: so only without the keys that show this.
Result<void> remove_pages(meta::Kv& kv, const meta::Keys& keys, meta::PagedRange& pages,
                          Nanos call_timeout) {
  int tries = 0;
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply reply,
              kv.range(pages.request(), Revision{}, rt::now() + call_timeout));
    if (reply.kvs.empty()) {
      pages.advance(reply);
      continue;
    }
    meta::Txn txn;
    for (const std::string& key : vital_keys(keys)) txn.compares.push_back({.key = key});
    txn.success.emplace_back(meta::DeleteOp{pages.request().key, reply.kvs.back().key + '\0'});
    const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + call_timeout);
    if (outcome.done()) {
      if (!outcome.reply.succeeded) return Reason::kBusy;  // somebody else makes one
      tries = 0;
      pages.advance(reply);
    } else if (outcome.kind == meta::TxnOutcome::Kind::kRefused || ++tries == kMkfsAttempts) {
      return outcome.reason;
    }
  }
  return {};
}

Result<void> remove_span(meta::Kv& kv, const meta::Keys& keys, const Span& span,
                         Nanos call_timeout) {
  const meta::RangeOp op{
      .key = span.begin, .end = span.end, .limit = kKeysPerPiece, .keys_only = true};
  for (meta::PagedRange& pages : meta::PagedRange::of_filesystem(keys, op))
    ETCFS_CHECK(remove_pages(kv, keys, pages, call_timeout));
  return {};
}

}  // namespace

Result<bool> name_taken(meta::Kv& kv, const meta::Keys& keys, Time deadline) {
  // The usual case, which spares etcd a count of all keys.
  ETCFS_TRY(const meta::RangeReply super, kv.range({keys.super()}, Revision{}, deadline));
  if (!super.kvs.empty()) return true;
  for (const Span& span : spans(keys)) {
    meta::RangeOp op;
    op.key = span.begin;
    op.end = span.end;
    op.limit = 1;
    op.keys_only = true;
    ETCFS_TRY(const meta::RangeReply reply, kv.range(op, Revision{}, deadline));
    if (!reply.kvs.empty()) return true;
  }
  return false;
}

std::string find_open_endpoint(const Context& context) {
  const Common& common = context.common;
  return meta::find_open_endpoint({.endpoints = common.endpoints,
                                   .ca_file = common.ca_file,
                                   .cert_file = common.cert_file,
                                   .key_file = common.key_file},
                                  context.keys.prefix() + "!", context.deadline() - rt::now());
}

Result<bool> listen(Nanos ttl, const std::function<Result<bool>()>& moved) {
  const Waiting waiting("one TTL to pass without a heartbeat");
  for (Time seen = rt::now(), until = seen + ttl; rt::now() < until; seen = rt::now()) {
    rt::sleep_for(std::min<Nanos>(ttl / 8, until - rt::now()));
    ETCFS_TRY(const bool has, moved());
    if (has) return true;
    if (rt::now() - seen > ttl / 2) until = rt::now() + ttl;
  }
  return false;
}

Result<Liveness> look_for_life(meta::Kv& kv, const meta::Keys& keys, Nanos ttl, Time deadline) {
  Liveness out;
  ETCFS_TRY(const auto first, load_beats(kv, keys, deadline, out));
  if (first.empty()) return out;
  ETCFS_CHECK(listen(ttl, [&]() -> Result<bool> {
    ETCFS_TRY(const auto later, load_beats(kv, keys, deadline + ttl, out));
    for (const auto& [node, revision] : later) {
      auto it = first.find(node);
      if (it == first.end() || it->second != revision) out.alive.push_back(node);
    }
    return !out.alive.empty();
  }));
  return out;
}

namespace {

// and_super: that goes with the last of them.
Result<void> raise_epochs(meta::Kv& kv, const meta::Keys& keys, Revision beats, Nanos call_timeout,
                          bool and_super) {
  meta::RangeOp op;
  op.key = keys.all("epoch");
  op.end = meta::prefix_end(op.key);
  ETCFS_TRY(const meta::RangeReply epochs, kv.range(op, Revision{}, rt::now() + call_timeout));
  meta::Compare silent;
  silent.op = meta::Compare::Op::kLess;
  silent.key = keys.all("beat");
  silent.end = meta::prefix_end(silent.key);
  silent.number = beats.v + 1;
  meta::Compare same_super;
  if (and_super) {
    ETCFS_TRY(const meta::RangeReply super,
              kv.range({.key = keys.super()}, Revision{}, rt::now() + call_timeout));
    same_super.key = keys.super();
    same_super.number = super.kvs.empty() ? 0 : super.kvs[0].mod_revision.v;
  }
  // Many nodes: their epochs are raised before, a few dozen at a time. A repetition raises them
  // again, which does no harm.
  for (std::size_t at = 0, n = epochs.kvs.size(); at == 0 || at < n; at += kEpochsAtOnce) {
    const bool last = at + kEpochsAtOnce >= n;
    meta::Txn txn;
    txn.compares.push_back(silent);
    for (std::size_t i = at; i < std::min(n, at + kEpochsAtOnce); ++i) {
      const meta::KeyValue& item = epochs.kvs[i];
      meta::Compare same;  // a node that joins meanwhile is alive
      same.key = item.key;
      same.number = item.mod_revision.v;
      txn.compares.push_back(same);
      const Result<Epoch> epoch = meta::decode_epoch(item.value);
      if (!epoch) return epoch.error();
      txn.success.emplace_back(meta::PutOp{item.key, meta::encode_epoch(Epoch{epoch->v + 1}), 0});
    }
    if (last && and_super) {
      txn.compares.push_back(same_super);
      for (const std::string& key : vital_keys(keys)) txn.success.emplace_back(meta::DeleteOp{key});
    }
    const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + call_timeout);
    if (!outcome.done()) return outcome.reason;  // mkfs can be run again
    if (!outcome.reply.succeeded) return Reason::kBusy;
  }
  return {};
}

}  // namespace

Result<void> end_epochs(meta::Kv& kv, const meta::Keys& keys, Revision beats, Nanos call_timeout) {
  return raise_epochs(kv, keys, beats, call_timeout, /*and_super=*/false);
}

Result<void> remove_filesystem(meta::Kv& kv, const meta::Keys& keys, Revision beats,
                               Nanos call_timeout) {
  ETCFS_CHECK(raise_epochs(kv, keys, beats, call_timeout, /*and_super=*/true));
  for (const Span& span : spans(keys)) ETCFS_CHECK(remove_span(kv, keys, span, call_timeout));
  return {};
}

Result<void> create_filesystem(meta::Kv& kv, const meta::Keys& keys, const meta::Super& super,
                               Nanos call_timeout) {
  meta::Inode root;
  root.mode = S_IFDIR | 0755;
  root.nlink = 2;
  root.atime = root.mtime = root.ctime = root.btime = super.created;
  root.parent = kRootIno;
  root.birth_family = kRootFamily;
  root.birth_bound = 1;
  root.next_cookie = meta::kFirstCookie;
  meta::Txn txn;
  for (const Span& span : spans(keys)) {
    meta::Compare absent;  // true for an empty range only: every key that exists has a revision
    absent.key = span.begin;
    absent.end = span.end;
    txn.compares.push_back(absent);
  }
  txn.success.emplace_back(meta::PutOp{keys.super(), encode(super), 0});
  txn.success.emplace_back(meta::PutOp{keys.inode(kRootIno), encode(root), 0});
  txn.success.emplace_back(meta::PutOp{keys.family_counter(),
                                       meta::encode_family_counter(Family{kRootFamily.v + 1}), 0});
  if (super.incompatible_features & meta::kFeatureStamps)
    txn.success.emplace_back(meta::PutOp{meta::stamp_key(keys), encode(meta::StampRecord::of({}))});
  meta::RangeOp look;
  look.key = keys.super();
  txn.failure.emplace_back(look);
  Reason why = Reason::kUnknown;
  for (int i = 0; i < kMkfsAttempts; ++i) {
    const meta::TxnOutcome outcome = kv.txn(txn, rt::now() + call_timeout);
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused) return outcome.reason;
    why = outcome.reason;
    if (!outcome.done()) continue;  // the next try sees what became of it
    if (outcome.reply.succeeded) return {};
    const auto* found = outcome.reply.ops.empty()
                            ? nullptr
                            : std::get_if<meta::RangeReply>(&outcome.reply.ops[0].v);
    if (found == nullptr || found->kvs.empty()) return Reason::kExists;
    const Result<meta::Super> other = meta::decode_super(found->kvs[0].value);
    if (other && other->uuid == super.uuid) return {};  // an earlier try that was done after all
    return Reason::kExists;
  }
  return why;
}

}  // namespace etcfs::ctl
