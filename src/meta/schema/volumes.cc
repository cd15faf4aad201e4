#include "meta/schema/volumes.h"

#include "meta/schema/bitmap.h"
#include "meta/schema/codec/volume_messages.h"

namespace etcfs::meta {
namespace {

template <class Message, class Record>
std::string encode_as(const Record& record) {
  Message message;
  store(message, record);
  return message.SerializeAsString();
}

template <class Message>
auto decode_as(std::string_view bytes) -> decltype(load(Message())) {
  ETCFS_TRY(const Message message, parse_message<Message>(bytes));
  return load(message);
}

std::string bitmap_of(std::span<const DeviceRange> ranges) {
  std::string bits((ranges.back().end() + 7) / 8, '\0');
  for (const DeviceRange range : ranges)
    for (std::uint64_t b = range.block; b < range.end(); ++b)
      bits[b / 8] = static_cast<char>(bits[b / 8] | 1 << b % 8);
  return bits;
}

}  // namespace

std::string encode(Amount amount) { return encode_as<pb::Amount>(amount); }
std::string encode(const Volume& volume) { return encode_as<pb::Volume>(volume); }
std::string encode(const Snapshot& snapshot) { return encode_as<pb::Snapshot>(snapshot); }
Result<Amount> decode_amount(std::string_view bytes) { return decode_as<pb::Amount>(bytes); }
Result<Volume> decode_volume(std::string_view bytes) { return decode_as<pb::Volume>(bytes); }
Result<Snapshot> decode_snapshot(std::string_view bytes) { return decode_as<pb::Snapshot>(bytes); }

std::string encode(const Allowance& allowance) {
  pb::Allowance message;
  message.set_blocks(allowance.ceiling.blocks);
  message.set_inodes(allowance.ceiling.inodes);
  message.set_metadata(allowance.ceiling.metadata);
  store(*message.mutable_loosened(), allowance.loosened);
  message.set_overwrite(overwrite_number(allowance.overwrite));
  return message.SerializeAsString();
}

Result<Allowance> decode_allowance(std::string_view bytes) {
  ETCFS_TRY(const Amount ceiling, decode_amount(bytes));
  ETCFS_TRY(const pb::Allowance in, parse_message<pb::Allowance>(bytes));
  ETCFS_TRY(const Amount loosened, load(in.loosened(), 0));
  ETCFS_TRY(const auto overwrite, load_overwrite(in.overwrite()));
  return Allowance{ceiling, loosened, overwrite};
}

std::string encode(const Job& job) {
  pb::Job message;
  message.set_owner(job.owner);
  message.set_owner_epoch(job.owner_epoch.v);
  message.set_snapshot(job.snapshot.v);
  message.set_reading(job.reading);
  message.set_families(job.families);
  message.set_since(job.since.v);
  if (job.arenas) {
    pb::ArenaSet& arenas = *message.mutable_arenas();
    for (std::uint32_t previous = 0; const ArenaNo n : *job.arenas)
      arenas.add_distances(n.v - std::exchange(previous, n.v));
  }
  if (job.volume) message.set_volume(job.volume->v);
  message.set_with_snapshots(job.with_snapshots);
  message.set_owners(static_cast<std::uint32_t>(job.owners));
  message.set_read_only(job.read_only);
  message.set_replaced(job.replaced);
  message.set_partial(job.partial);
  for (const NodeName& node : job.adopters) message.add_adopters(node);
  message.set_guards_opens(job.guards_opens);
  message.set_pending(job.pending);
  for (const VolumeId volume : job.group) message.add_group(volume.v);
  return message.SerializeAsString();
}

Result<Job> decode_job(std::string_view bytes) {
  ETCFS_TRY(const pb::Job in, parse_message<pb::Job>(bytes));
  if (!valid_node_name(in.owner()) || !is_family(in.snapshot()) || !is_family(in.families()))
    return Reason::kCorrupt;
  if (in.owners() > static_cast<std::uint32_t>(OwnerCounting::kStartWithMetadata))
    return Reason::kCorrupt;
  std::optional<std::set<ArenaNo>> arenas;
  if (in.has_arenas()) {
    arenas.emplace();
    for (std::uint32_t n = 0; const std::uint32_t distance : in.arenas().distances())
      arenas->insert(arenas->end(), ArenaNo{n += distance});
  }
  std::vector<VolumeId> group;
  for (const std::uint64_t volume : in.group()) group.push_back(VolumeId{volume});
  return Job{in.owner(),
             Epoch{in.owner_epoch()},
             SnapshotId{in.snapshot()},
             in.reading(),
             in.families(),
             Revision{in.since()},
             in.has_volume() ? std::optional(VolumeId{in.volume()}) : std::nullopt,
             in.with_snapshots(),
             static_cast<OwnerCounting>(in.owners()),
             in.read_only(),
             in.replaced(),
             std::move(arenas),
             in.partial(),
             {in.adopters().begin(), in.adopters().end()},
             in.guards_opens(),
             in.pending(),
             std::move(group)};
}

std::string encode(const JobAck& ack) {
  pb::JobAck message;
  message.set_epoch(ack.epoch.v);
  message.set_revision(ack.revision.v);
  for (const Revision job : ack.refusals) message.add_refusals(job.v);
  return message.SerializeAsString();
}

Result<JobAck> decode_job_ack(std::string_view bytes) {
  ETCFS_TRY(const pb::JobAck in, parse_message<pb::JobAck>(bytes));
  JobAck ack{Epoch{in.epoch()}, Revision{in.revision()}};
  for (const std::int64_t job : in.refusals()) ack.refusals.push_back(Revision{job});
  return ack;
}

std::string encode(VolumeFamilies families) {
  pb::VolumeFamilies message;
  message.set_count(families.count);
  message.set_spare(families.spare);
  return message.SerializeAsString();
}

Result<VolumeFamilies> decode_volume_families(std::string_view bytes) {
  ETCFS_TRY(const pb::VolumeFamilies in, parse_message<pb::VolumeFamilies>(bytes));
  if (!is_family(in.count()) || in.spare() >= in.count()) return Reason::kCorrupt;
  return VolumeFamilies{in.count(), in.spare()};
}

std::string encode_number(std::uint64_t value) {
  pb::Number message;
  message.set_value(value);
  return message.SerializeAsString();
}

Result<std::uint64_t> decode_number(std::string_view bytes) {
  ETCFS_TRY(const pb::Number in, parse_message<pb::Number>(bytes));
  if (!is_family(in.value())) return Reason::kCorrupt;
  return in.value();
}

std::string encode_pins(std::span<const DeviceRange> ranges) {
  ETCFS_ASSERT(!ranges.empty() && ranges.back().end() <= kPinPartBlocks);
  pb::Pins message;
  std::uint64_t end = 0;
  for (const DeviceRange range : ranges) {
    message.add_runs(static_cast<std::uint32_t>(range.block - end));
    message.add_runs(static_cast<std::uint32_t>(range.blocks));
    end = range.end();
  }
  if (message.ByteSizeLong() > end / 8 + 8) {
    message.clear_runs();
    message.set_bits(bitmap_of(ranges));
  }
  return message.SerializeAsString();
}

Result<std::vector<DeviceRange>> decode_pins(std::string_view bytes, std::uint64_t first_block) {
  ETCFS_TRY(const pb::Pins in, parse_message<pb::Pins>(bytes));
  const std::string& bits = in.bits();
  if (in.runs().empty() == bits.empty() || in.runs_size() % 2 != 0) return Reason::kCorrupt;
  std::vector<DeviceRange> ranges;
  std::uint64_t end = first_block;
  for (int i = 0; i < in.runs_size(); i += 2) {
    if (in.runs(i + 1) == 0) return Reason::kCorrupt;
    ranges.push_back({end + in.runs(i), in.runs(i + 1)});
    end = ranges.back().end();
  }
  append_runs(bits, first_block, ranges);
  if (ranges.empty() || ranges.back().end() > first_block + kPinPartBlocks) return Reason::kCorrupt;
  return ranges;
}

}  // namespace etcfs::meta
