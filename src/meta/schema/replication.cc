#include "meta/schema/replication.h"

#include "replication.pb.h"

namespace etcfs::meta::replication {
namespace {

bool read_message(google::protobuf::MessageLite& message, std::string_view bytes) {
  return bytes.size() <= INT32_MAX &&
         message.ParseFromArray(bytes.data(), static_cast<int>(bytes.size()));
}

}  // namespace

std::string encode(const Open& open) {
  pb::ReplicationOpen out;
  out.set_destination(open.destination);
  out.set_keep(open.keep);
  out.set_reverse(open.reverse);
  out.set_force(open.force);
  out.set_full(open.full);
  out.set_discard(open.discard);
  out.set_keep_given(open.keep_given);
  return out.SerializeAsString();
}

Result<Open> decode_open(std::string_view bytes) {
  pb::ReplicationOpen in;
  if (!read_message(in, bytes) || in.keep() == 0 || in.keep() > kMaxKeep) return Reason::kCorrupt;
  return Open{.destination = in.destination(),
              .keep = in.keep(),
              .reverse = in.reverse(),
              .force = in.force(),
              .full = in.full(),
              .discard = in.discard(),
              // Release 0.3 does not say so.
              .keep_given = in.keep_given() || in.keep() != kDefaultKeep};
}

std::string encode(const Offer& offer) {
  pb::ReplicationOffer out;
  out.set_source(offer.source);
  out.set_generation(offer.generation);
  out.set_name(offer.name);
  out.set_used_blocks(offer.used_blocks);
  out.set_from_copy(offer.from_copy);
  for (const std::uint64_t id : offer.snapshots) out.add_snapshots(id);
  for (const std::uint64_t link : offer.links) out.add_links(link);
  return out.SerializeAsString();
}

Result<Offer> decode_offer(std::string_view bytes) {
  pb::ReplicationOffer in;
  if (!read_message(in, bytes)) return Reason::kCorrupt;
  return Offer{in.source(),
               in.generation(),
               in.from_copy(),
               {in.snapshots().begin(), in.snapshots().end()},
               {in.links().begin(), in.links().end()},
               in.name(),
               in.used_blocks()};
}

std::string encode(const Ready& ready) {
  pb::ReplicationReady out;
  out.set_link(ready.link);
  for (const std::uint64_t link : ready.ended) out.add_ended(link);
  out.set_base(ready.base);
  out.set_partial(ready.partial);
  out.set_offset(ready.offset);
  out.set_shown(ready.shown);
  out.set_name(ready.name);
  out.set_version(ready.version);
  return out.SerializeAsString();
}

Result<Ready> decode_ready(std::string_view bytes) {
  pb::ReplicationReady in;
  if (!read_message(in, bytes) || in.link() == 0) return Reason::kCorrupt;
  return Ready{in.link(),    {in.ended().begin(), in.ended().end()},
               in.base(),    in.partial(),
               in.offset(),  in.shown(),
               in.version(), in.name()};
}

std::string encode(const Begin& begin) {
  pb::ReplicationBegin out;
  out.set_id(begin.id);
  out.set_name(begin.name);
  out.set_taken(begin.taken);
  out.set_generation(begin.generation);
  out.set_max_blocks(begin.max_blocks);
  out.set_max_inodes(begin.max_inodes);
  out.set_offset(begin.offset);
  out.set_carried(begin.carried);
  out.set_chained(begin.chained);
  out.set_scheduled_hour(begin.scheduled_hour);
  out.set_used_blocks(begin.used_blocks);
  return out.SerializeAsString();
}

Result<Begin> decode_begin(std::string_view bytes) {
  pb::ReplicationBegin in;
  if (!read_message(in, bytes) || in.id() == 0) return Reason::kCorrupt;
  return Begin{in.id(),         in.name(),       in.taken(),         in.generation(),
               in.max_blocks(), in.max_inodes(), in.offset(),        in.used_blocks(),
               in.carried(),    in.chained(),    in.scheduled_hour()};
}

std::string encode(const Commit& commit) {
  pb::ReplicationCommit out;
  out.set_changes_bytes(commit.changes_bytes);
  out.set_stream_bytes(commit.stream_bytes);
  return out.SerializeAsString();
}

Result<Commit> decode_commit(std::string_view bytes) {
  pb::ReplicationCommit in;
  if (!read_message(in, bytes) || in.changes_bytes() > in.stream_bytes()) return Reason::kCorrupt;
  return Commit{in.changes_bytes(), in.stream_bytes()};
}

std::string encode(const Done& done) {
  pb::ReplicationDone out;
  out.set_kept(done.kept);
  for (const std::string& warning : done.warnings) out.add_warnings(warning);
  for (const std::string& name : done.removed) out.add_removed(name);
  return out.SerializeAsString();
}

Result<Done> decode_done(std::string_view bytes) {
  pb::ReplicationDone in;
  if (!read_message(in, bytes)) return Reason::kCorrupt;
  return Done{in.kept(),
              {in.warnings().begin(), in.warnings().end()},
              {in.removed().begin(), in.removed().end()}};
}

std::string encode(const Finish& finish) {
  const Settings& settings = finish.settings;
  pb::ReplicationFinish out;
  out.set_unchanged_at(finish.unchanged_at);
  out.set_hourly(settings.schedule.hourly);
  out.set_daily(settings.schedule.daily);
  out.set_weekly(settings.schedule.weekly);
  out.set_omits_quotas(!settings.quotas);
  if (settings.quotas)
    for (const auto& [owner, limit] : *settings.quotas) {
      pb::ReplicationFinish::Quota& quota = *out.add_quotas();
      quota.set_group(owner.kind == Owner::Kind::kGroup);
      quota.set_id(owner.id);
      quota.set_max_blocks(limit.blocks);
      quota.set_max_inodes(limit.inodes);
    }
  if (settings.max_metadata) out.set_max_metadata(*settings.max_metadata);
  if (settings.overwrite) out.set_in_place(settings.overwrite == Overwrite::kInPlace);
  out.set_cluster_blocks(settings.cluster_blocks);
  return out.SerializeAsString();
}

Result<Finish> decode_finish(std::string_view bytes) {
  pb::ReplicationFinish in;
  if (!read_message(in, bytes)) return Reason::kCorrupt;
  Settings settings{.schedule = {in.hourly(), in.daily(), in.weekly()},
                    .cluster_blocks = in.cluster_blocks()};
  std::map<Owner, Amount> quotas;
  for (const pb::ReplicationFinish::Quota& quota : in.quotas())
    quotas[{quota.group() ? Owner::Kind::kGroup : Owner::Kind::kUser, quota.id()}] = {
        static_cast<std::int64_t>(quota.max_blocks()),
        static_cast<std::int64_t>(quota.max_inodes())};
  if (!in.omits_quotas()) settings.quotas = std::move(quotas);
  if (in.has_max_metadata()) settings.max_metadata = in.max_metadata();
  if (in.has_in_place())
    settings.overwrite = in.in_place() ? Overwrite::kInPlace : Overwrite::kRedirect;
  return Finish{in.unchanged_at(), std::move(settings)};
}

std::set<std::string_view> Names::names() const {
  std::set<std::string_view> all;
  for (const Entry& entry : entries) all.insert(entry.name);
  return all;
}

std::string encode(const Names& names) {
  pb::ReplicationNames out;
  for (const Names::Entry& entry : names.entries) {
    pb::ReplicationNames::Entry& added = *out.add_entries();
    added.set_name(entry.name);
    added.set_created(entry.created);
    added.set_used_blocks(entry.used_blocks);
  }
  out.set_hourly(names.schedule.hourly);
  out.set_daily(names.schedule.daily);
  out.set_weekly(names.schedule.weekly);
  return out.SerializeAsString();
}

Result<Names> decode_names(std::string_view bytes) {
  pb::ReplicationNames in;
  if (!read_message(in, bytes)) return Reason::kCorrupt;
  Names names{.schedule = {in.hourly(), in.daily(), in.weekly()}};
  for (const pb::ReplicationNames::Entry& entry : in.entries())
    names.entries.push_back({entry.name(), entry.created(), entry.used_blocks()});
  return names;
}

std::string encode(const Fetch& fetch) {
  pb::ReplicationFetch out;
  out.set_id(fetch.id);
  out.set_path(fetch.path);
  out.set_file_block(fetch.file_block);
  return out.SerializeAsString();
}

Result<Fetch> decode_fetch(std::string_view bytes) {
  pb::ReplicationFetch in;
  if (!read_message(in, bytes) || in.file_block() > (INT64_MAX >> kBlockShift))
    return Reason::kCorrupt;
  return Fetch{in.id(), in.path(), in.file_block()};
}

}  // namespace etcfs::meta::replication
