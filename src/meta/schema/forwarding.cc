#include "meta/schema/forwarding.h"

#include "forwarding.pb.h"
#include "meta/schema/key_syntax.h"

namespace etcfs::meta {
namespace {

constexpr std::size_t kSlotDigits = 2;

template <class Message>
bool parse_forwarding(Message& message, std::string_view bytes) {
  return message.ParseFromArray(bytes.data(), static_cast<int>(bytes.size()));
}

void encode_caller(const ForwardedCaller& caller, pb::ForwardedCaller& out) {
  out.set_uid(caller.uid);
  out.set_gid(caller.gid);
  out.set_umask(caller.umask);
  out.set_has_credentials(caller.has_credentials);
  out.mutable_groups()->Add(caller.groups.begin(), caller.groups.end());
  out.set_capabilities(caller.capabilities);
  out.set_in_user_namespace(caller.in_user_namespace);
  out.mutable_uid_ranges()->Add(caller.uid_ranges.begin(), caller.uid_ranges.end());
  out.mutable_gid_ranges()->Add(caller.gid_ranges.begin(), caller.gid_ranges.end());
}

ForwardedCaller decode_caller(const pb::ForwardedCaller& in) {
  return {.uid = in.uid(),
          .gid = in.gid(),
          .umask = in.umask(),
          .has_credentials = in.has_credentials(),
          .groups = {in.groups().begin(), in.groups().end()},
          .capabilities = in.capabilities(),
          .in_user_namespace = in.in_user_namespace(),
          .uid_ranges = {in.uid_ranges().begin(), in.uid_ranges().end()},
          .gid_ranges = {in.gid_ranges().begin(), in.gid_ranges().end()}};
}

void encode_attributes(const ForwardedAttributes& attributes, pb::ForwardedAttributes& out) {
  out.set_ino(attributes.ino.v);
  out.set_mode(attributes.mode);
  out.set_uid(attributes.uid);
  out.set_gid(attributes.gid);
  out.set_nlink(attributes.nlink);
  out.set_size(attributes.size);
  out.set_blocks512(attributes.blocks512);
  out.set_rdev(attributes.rdev);
  for (const WallTime time : attributes.times) {
    out.add_times(time.sec);
    out.add_times(time.nsec);
  }
}

Result<ForwardedAttributes> decode_attributes(const pb::ForwardedAttributes& in) {
  ForwardedAttributes out{Ino{in.ino()}, in.mode(), in.uid(),       in.gid(),
                          in.nlink(),    in.size(), in.blocks512(), in.rdev()};
  if (in.times_size() != 2 * std::ssize(out.times)) return Reason::kCorrupt;
  for (int i = 0; i < std::ssize(out.times); ++i)
    out.times[i] = {in.times(2 * i), static_cast<std::uint32_t>(in.times(2 * i + 1))};
  return out;
}

void encode_change(const ForwardedAttributeChange& change, pb::ForwardedAttributeChange& out) {
  const auto set = [](const ForwardedAttributeChange::When& when, pb::ForwardedTime& time) {
    time.set_now(when.now);
    time.set_seconds(when.time.sec);
    time.set_nanoseconds(when.time.nsec);
  };
  if (change.mode) out.set_mode(*change.mode);
  if (change.uid) out.set_uid(*change.uid);
  if (change.gid) out.set_gid(*change.gid);
  if (change.atime) set(*change.atime, *out.mutable_atime());
  if (change.mtime) set(*change.mtime, *out.mutable_mtime());
  if (change.ctime) set(*change.ctime, *out.mutable_ctime());
}

ForwardedAttributeChange decode_change(const pb::ForwardedAttributeChange& in) {
  const auto when = [](const pb::ForwardedTime& time) {
    return ForwardedAttributeChange::When{time.now(), {time.seconds(), time.nanoseconds()}};
  };
  ForwardedAttributeChange out;
  if (in.has_mode()) out.mode = in.mode();
  if (in.has_uid()) out.uid = in.uid();
  if (in.has_gid()) out.gid = in.gid();
  if (in.has_atime()) out.atime = when(in.atime());
  if (in.has_mtime()) out.mtime = when(in.mtime());
  if (in.has_ctime()) out.ctime = when(in.ctime());
  return out;
}

}  // namespace

std::string receipt_key(const Keys& keys, const ReceiptKey& key) {
  std::string out = keys.all("receipt") + key.node + '/';
  key_syntax::append_hex(out, key.epoch.v, key_syntax::kEpochDigits);
  out += '/';
  key_syntax::append_hex(out, key.slot, kSlotDigits);
  return out;
}

std::optional<ReceiptKey> parse_receipt_key(const Keys& keys, std::string_view key) {
  key_syntax::Cursor cursor = key_syntax::open(keys.prefix(), "receipt", key);
  ReceiptKey out{NodeName(cursor.until_slash())};
  cursor.literal("/");
  out.epoch = Epoch{cursor.hex(key_syntax::kEpochDigits)};
  cursor.literal("/");
  out.slot = cursor.hex(kSlotDigits);
  cursor.require(valid_node_name(out.node) && out.slot < kReceiptSlots);
  if (!cursor.done()) return std::nullopt;
  return out;
}

std::string encode(const Receipt& receipt) {
  pb::Receipt out;
  out.set_id(receipt.id);
  out.set_state(static_cast<std::uint32_t>(receipt.state));
  out.set_ino(receipt.ino.v);
  out.set_offset(receipt.offset);
  if (receipt.state != Receipt::State::kComplete) {
    out.set_holder(receipt.holder);
    out.set_holder_epoch(receipt.holder_epoch.v);
  }
  return out.SerializeAsString();
}

Result<Receipt> decode_receipt(std::string_view bytes) {
  pb::Receipt in;
  if (!parse_forwarding(in, bytes) || in.id() == 0 || in.state() == 0 ||
      in.state() > static_cast<std::uint32_t>(Receipt::State::kComplete))
    return Reason::kCorrupt;
  return Receipt{.id = in.id(),
                 .state = static_cast<Receipt::State>(in.state()),
                 .ino = Ino{in.ino()},
                 .offset = in.offset(),
                 .holder = in.holder(),
                 .holder_epoch = Epoch{in.holder_epoch()}};
}

std::string encode(const ForwardRequest& request) {
  pb::ForwardRequest out;
  out.set_kind(static_cast<std::uint32_t>(request.kind));
  out.set_ino(request.ino.v);
  out.set_tenure(request.tenure);
  out.set_id(request.id);
  out.set_name(request.name);
  out.set_new_name(request.new_name);
  out.set_data(request.data);
  out.set_offset(request.offset);
  out.set_size(request.size);
  out.set_mode(request.mode);
  out.set_open_flags(request.open_flags);
  out.set_append(request.append);
  out.set_clears_set_id(request.clears_set_id);
  out.set_no_replace(request.no_replace);
  if (request.id != 0) encode_caller(request.caller, *out.mutable_caller());
  for (const Ino file : request.files) out.add_files(file.v);
  out.set_failures(request.failures);
  out.set_borrows(request.borrows);
  out.set_version(request.version);
  out.set_other(request.other.v);
  out.set_rdev(request.rdev);
  out.set_exchange(request.exchange);
  out.set_inward(request.inward);
  out.set_accepts_old_times(request.accepts_old_times);
  if (request.kind == ForwardRequest::Kind::kSetattr)
    encode_change(request.attributes, *out.mutable_attributes());
  for (const Family family : request.families) out.add_families(family.v);
  out.mutable_usage()->Add(request.usage.begin(), request.usage.end());
  return out.SerializeAsString();
}

Result<ForwardRequest> decode_forward_request(std::string_view bytes) {
  pb::ForwardRequest in;
  if (!parse_forwarding(in, bytes) || in.kind() == 0 ||
      in.kind() > static_cast<std::uint32_t>(ForwardRequest::Kind::kList) ||
      in.caller().uid_ranges_size() % 2 != 0 || in.caller().gid_ranges_size() % 2 != 0)
    return Reason::kCorrupt;
  ForwardRequest out{.kind = static_cast<ForwardRequest::Kind>(in.kind()),
                     .ino = Ino{in.ino()},
                     .tenure = in.tenure(),
                     .id = in.id(),
                     .name = in.name(),
                     .new_name = in.new_name(),
                     .data = in.data(),
                     .offset = in.offset(),
                     .size = in.size(),
                     .mode = in.mode(),
                     .open_flags = in.open_flags(),
                     .append = in.append(),
                     .clears_set_id = in.clears_set_id(),
                     .no_replace = in.no_replace(),
                     .caller = decode_caller(in.caller()),
                     .failures = in.failures(),
                     .borrows = in.borrows(),
                     .version = in.version(),
                     .other = Ino{in.other()},
                     .rdev = in.rdev(),
                     .exchange = in.exchange(),
                     .inward = in.inward(),
                     .attributes = decode_change(in.attributes()),
                     .usage = {in.usage().begin(), in.usage().end()},
                     .accepts_old_times = in.accepts_old_times()};
  for (const std::uint64_t family : in.families()) out.families.push_back(Family{family});
  for (const std::uint64_t file : in.files()) out.files.emplace_back(file);
  return out;
}

std::string encode(const ForwardReply& reply) {
  pb::ForwardReply out;
  out.set_verdict(static_cast<std::uint32_t>(reply.verdict));
  out.set_tenure(reply.tenure);
  if (reply.attributes.ino != Ino{}) encode_attributes(reply.attributes, *out.mutable_attributes());
  if (reply.data) out.set_data(*reply.data);
  out.set_offset(reply.offset);
  for (const Ino file : reply.files) out.add_files(file.v);
  out.set_wanted(reply.wanted.v);
  for (const ForwardedEntry& entry : reply.entries) {
    pb::ForwardedEntry& added = *out.add_entries();
    added.set_name(entry.name);
    added.set_ino(entry.ino.v);
    added.set_type(entry.type);
    added.set_next_offset(entry.next_offset);
  }
  for (const AttributeLease& lease : reply.leases) {
    pb::AttributeLease& added = *out.add_leases();
    encode_attributes(lease.attributes, *added.mutable_attributes());
    added.set_has_xattrs(lease.has_xattrs);
  }
  out.set_lease_nanoseconds(static_cast<std::uint64_t>(reply.lease_time.count()));
  out.set_leases_name(reply.leases_name);
  out.set_old_times(reply.old_times);
  out.mutable_usage()->Add(reply.usage.begin(), reply.usage.end());
  return out.SerializeAsString();
}

Result<ForwardReply> decode_forward_reply(std::string_view bytes) {
  pb::ForwardReply in;
  if (!parse_forwarding(in, bytes) ||
      in.verdict() > static_cast<std::uint32_t>(ForwardReply::Verdict::kOtherTenure) ||
      in.lease_nanoseconds() > static_cast<std::uint64_t>(Nanos(60s).count()))
    return Reason::kCorrupt;
  ForwardReply out{.verdict = static_cast<ForwardReply::Verdict>(in.verdict()),
                   .tenure = in.tenure(),
                   .offset = in.offset(),
                   .wanted = Ino{in.wanted()},
                   .lease_time = Nanos(in.lease_nanoseconds()),
                   .leases_name = in.leases_name(),
                   .usage = {in.usage().begin(), in.usage().end()},
                   .old_times = in.old_times()};
  for (const pb::ForwardedEntry& entry : in.entries())
    out.entries.push_back({entry.name(), Ino{entry.ino()}, entry.type(), entry.next_offset()});
  for (const pb::AttributeLease& lease : in.leases()) {
    ETCFS_TRY(const ForwardedAttributes attributes, decode_attributes(lease.attributes()));
    out.leases.push_back({attributes, lease.has_xattrs()});
  }
  if (in.has_attributes()) {
    ETCFS_TRY(out.attributes, decode_attributes(in.attributes()));
  }
  if (in.has_data()) out.data = in.data();
  for (const std::uint64_t file : in.files()) out.files.emplace_back(file);
  return out;
}

}  // namespace etcfs::meta
