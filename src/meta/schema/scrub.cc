#include "meta/schema/scrub.h"

#include <fmt/format.h>

#include <algorithm>

#include "rt/rt.h"
#include "scrub.pb.h"

namespace etcfs::meta {
namespace {

constexpr unsigned kKindBits = 2;
using PreviousFacts = std::array<ScrubFact, 1U << kKindBits>;

void to_message(const ScrubPass& in, pb::ScrubPass& out) {
  out.set_number(in.number);
  out.set_node(in.node);
  out.set_claims(in.claims);
  out.set_started_ms(in.started_ms);
  out.set_completed_ms(in.completed_ms);
  out.set_read_data(in.read_data);
  out.set_cursor(in.cursor);
  out.set_cursor_block(in.cursor_block);
  out.set_journal_parts(in.journal_parts);
  out.set_suspect(in.suspect);
  out.set_inodes(in.inodes);
  out.set_used_bytes(in.used_bytes);
  out.set_keys(in.keys);
  out.set_read_bytes(in.read_bytes);
  out.set_reclaimed_bytes(in.reclaimed_bytes);
  out.set_reclaimed_orphans(in.reclaimed_orphans);
  out.set_reclaimed_records(in.reclaimed_records);
  out.set_finding_count(in.finding_count);
  out.set_damaged_files(in.damaged_files);
  out.set_unverified_bytes(in.unverified_bytes);
  out.set_epoch(in.epoch.v);
  out.set_base(in.base.v);
  out.set_family_end(in.family_end.v);
  out.set_stage(static_cast<std::uint32_t>(in.stage));
  if (in.key_rate) out.set_key_rate(*in.key_rate);
  if (in.data_rate) out.set_data_rate(*in.data_rate);
  for (const ScrubFinding& finding : in.findings) {
    pb::ScrubFinding& added = *out.add_findings();
    added.set_code(finding.code);
    added.set_key(finding.key);
    added.set_message(finding.message);
    added.set_ino(finding.ino.v);
    added.set_path(finding.path);
  }
}

ScrubPass from_message(const pb::ScrubPass& in) {
  ScrubPass out;
  out.number = in.number();
  out.node = in.node();
  out.claims = in.claims();
  out.started_ms = in.started_ms();
  out.completed_ms = in.completed_ms();
  out.read_data = in.read_data();
  out.cursor = in.cursor();
  out.cursor_block = in.cursor_block();
  out.journal_parts = in.journal_parts();
  out.suspect = in.suspect();
  out.inodes = in.inodes();
  out.used_bytes = in.used_bytes();
  out.keys = in.keys();
  out.read_bytes = in.read_bytes();
  out.reclaimed_bytes = in.reclaimed_bytes();
  out.reclaimed_orphans = in.reclaimed_orphans();
  out.reclaimed_records = in.reclaimed_records();
  out.finding_count = in.finding_count();
  out.damaged_files = in.damaged_files();
  out.unverified_bytes = in.unverified_bytes();
  out.epoch = Epoch{in.epoch()};
  out.base = Revision{in.base()};
  out.family_end = Family{in.family_end()};
  out.stage = std::min(static_cast<ScrubStage>(in.stage()), ScrubStage::kData);
  if (in.has_key_rate()) out.key_rate = in.key_rate();
  if (in.has_data_rate()) out.data_rate = in.data_rate();
  for (const pb::ScrubFinding& f : in.findings())
    out.findings.push_back({f.code(), f.key(), f.message(), Ino{f.ino()}, f.path()});
  return out;
}

ScrubPass data_findings_of(ScrubPass pass) {
  std::erase_if(pass.findings, [](const ScrubFinding& f) { return !f.is_about_data(); });
  // Release 0.2 does not count them.
  pass.finding_count = pass.damaged_files =
      std::max<std::uint64_t>(pass.damaged_files, pass.findings.size());
  return pass;
}

std::string encode_state(const ScrubState& state) {
  pb::ScrubState out;
  if (state.current) to_message(*state.current, *out.mutable_current());
  if (state.last) to_message(*state.last, *out.mutable_last());
  if (state.last_data && !(state.last && state.last->read_data))
    to_message(*state.last_data, *out.mutable_last_data());
  out.set_data_since_ms(state.data_since_ms);
  out.set_passes(state.passes);
  out.set_idle_since_ms(state.idle_since_ms);
  out.set_nonce(state.nonce);
  return out.SerializeAsString();
}

}  // namespace

std::uint64_t ScrubPass::percent() const {
  if (completed_ms != 0) return 100;
  const auto share = [](std::uint64_t done, std::uint64_t all) {
    return all == 0 ? 0 : std::min<std::uint64_t>(99, done * 100 / all);
  };
  const std::uint64_t metadata = share(keys, 2 * inodes);  // an inode and an entry for each file
  if (!read_data) return metadata;
  return stage == ScrubStage::kData ? 50 + share(read_bytes, used_bytes) / 2 : metadata / 2;
}

void ScrubState::begin(ScrubPass request) {
  request.number = ++passes;
  request.started_ms = scrub_clock_ms();
  if (data_since_ms == 0) data_since_ms = request.started_ms;
  current = std::move(request);
}

void ScrubState::complete(const ScrubPass& pass) {
  idle_since_ms = pass.completed_ms;
  last = pass;
  current.reset();
  if (!pass.read_data) return;
  last_data = data_findings_of(pass);
  data_since_ms = pass.completed_ms;
}

std::string scrub_key(const Keys& keys) { return keys.all("ballast") + "scrub"; }

std::string scrub_journal_key(const Keys& keys, std::uint64_t part) {
  return fmt::format("{}/{:08x}", scrub_key(keys), part);
}

DeleteOp delete_scrub_journal(const Keys& keys) {
  const std::string prefix = scrub_key(keys) + '/';
  return {prefix, prefix_end(prefix)};
}

std::int64_t scrub_clock_ms() {
  const WallTime now = rt::Runtime::current().wall_now();
  return now.sec * 1000 + now.nsec / 1'000'000;
}

ScrubState scrub_state_of(const RangeReply& reply) {
  ScrubState state;
  if (reply.kvs.empty()) return state;
  state.revision = reply.kvs[0].mod_revision;
  pb::ScrubState in;
  if (!in.ParseFromString(reply.kvs[0].value)) return state;
  if (in.has_current()) state.current = from_message(in.current());
  if (in.has_last()) state.last = from_message(in.last());
  if (in.has_last_data()) state.last_data = from_message(in.last_data());
  if (state.last && state.last->read_data) state.last_data = data_findings_of(*state.last);
  state.data_since_ms = std::max<std::int64_t>(0, in.data_since_ms());
  state.passes = in.passes();
  state.idle_since_ms = std::max<std::int64_t>(0, in.idle_since_ms());
  state.nonce = in.nonce();
  return state;
}

Result<TxnReply> store_scrub_state(Kv& kv, const Keys& keys, ScrubState& state, Txn also,
                                   Time deadline) {
  also.compares.push_back({.key = scrub_key(keys), .number = state.revision.v});
  also.success.emplace_back(PutOp{scrub_key(keys), encode_state(state)});
  also.failure.emplace_back(RangeOp{scrub_key(keys)});
  TxnOutcome outcome = kv.txn(also, deadline);
  if (!outcome.done()) return outcome.reason;
  if (outcome.reply.succeeded) {
    state.revision = outcome.reply.revision;
    return std::move(outcome.reply);
  }
  const ScrubState stored = scrub_state_of(std::get<RangeReply>(outcome.reply.ops.back().v));
  if (stored.nonce != state.nonce) return Reason::kConflict;
  state.revision = stored.revision;
  return TxnReply{};
}

std::string encode_scrub_journal(std::span<const ScrubFact> facts) {
  pb::ScrubJournal out;
  PreviousFacts previous;
  for (const ScrubFact& fact : facts) {
    const int tag = out.numbers_size();
    out.add_numbers(fact.kind);
    for (std::size_t i = 0; i < fact.values.size(); ++i) {
      const std::uint64_t difference = fact.values[i] - previous[fact.kind].values[i];
      if (difference == 0) continue;
      out.set_numbers(tag, out.numbers(tag) | std::int64_t{1} << (kKindBits + i));
      out.add_numbers(static_cast<std::int64_t>(difference));
    }
    previous[fact.kind] = fact;
  }
  return out.SerializeAsString();
}

Result<std::vector<ScrubFact>> decode_scrub_journal(const std::string& bytes) {
  pb::ScrubJournal in;
  if (!in.ParseFromString(bytes)) return Reason::kCorrupt;
  std::vector<ScrubFact> facts;
  PreviousFacts previous;
  for (int at = 0; at < in.numbers_size();) {
    const auto tag = static_cast<std::uint64_t>(in.numbers(at++));
    const auto kind = static_cast<ScrubFact::Kind>(tag % previous.size());
    if (kind > ScrubFact::kBlocks) return Reason::kCorrupt;
    ScrubFact& fact = previous[kind];
    fact.kind = kind;
    for (std::size_t i = 0; i < fact.values.size(); ++i) {
      if ((tag >> (kKindBits + i) & 1) == 0) continue;
      if (at == in.numbers_size()) return Reason::kCorrupt;
      fact.values[i] += static_cast<std::uint64_t>(in.numbers(at++));
    }
    facts.push_back(fact);
  }
  return facts;
}

}  // namespace etcfs::meta
