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
  return out.SerializeAsString();
}

Result<Open> decode_open(std::string_view bytes) {
  pb::ReplicationOpen in;
  if (!read_message(in, bytes) || in.keep() == 0) return Reason::kCorrupt;
  return Open{.destination = in.destination(),
              .keep = in.keep(),
              .reverse = in.reverse(),
              .force = in.force(),
              .full = in.full(),
              .discard = in.discard()};
}

std::string encode(const Offer& offer) {
  pb::ReplicationOffer out;
  out.set_source(offer.source);
  out.set_generation(offer.generation);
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
               {in.links().begin(), in.links().end()}};
}

std::string encode(const Ready& ready) {
  pb::ReplicationReady out;
  out.set_link(ready.link);
  for (const std::uint64_t link : ready.ended) out.add_ended(link);
  out.set_base(ready.base);
  out.set_partial(ready.partial);
  out.set_offset(ready.offset);
  out.set_shown(ready.shown);
  out.set_version(ready.version);
  return out.SerializeAsString();
}

Result<Ready> decode_ready(std::string_view bytes) {
  pb::ReplicationReady in;
  if (!read_message(in, bytes) || in.link() == 0) return Reason::kCorrupt;
  return Ready{in.link(),   {in.ended().begin(), in.ended().end()},
               in.base(),   in.partial(),
               in.offset(), in.shown(),
               in.version()};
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
  return out.SerializeAsString();
}

Result<Begin> decode_begin(std::string_view bytes) {
  pb::ReplicationBegin in;
  if (!read_message(in, bytes) || in.id() == 0) return Reason::kCorrupt;
  return Begin{in.id(),         in.name(),       in.taken(), in.generation(),
               in.max_blocks(), in.max_inodes(), in.offset()};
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

}  // namespace etcfs::meta::replication
