#include "meta/schema/stamps.h"

#include "etcfs.pb.h"

namespace etcfs::meta {

std::string encode(const StampRecord& record) {
  pb::Stamps message;
  for (const AnnouncedStamp& announced : record.valid) {
    pb::Stamps::Stamp& out = *message.add_valid();
    out.set_generation(announced.stamp.generation);
    out.set_nonce(announced.stamp.nonce);
    out.set_time(announced.stamp.time);
    out.set_writer(announced.writer);
    out.set_writer_epoch(announced.writer_epoch.v);
  }
  message.set_confirmed(record.confirmed);
  message.set_requested(record.requested);
  for (const auto& [node, epoch] : record.mounts) {
    pb::Stamps::Mount& out = *message.add_mounts();
    out.set_node(node);
    out.set_epoch(epoch.v);
  }
  return message.SerializeAsString();
}

Result<StampRecord> decode_stamps(std::string_view bytes) {
  pb::Stamps message;
  if (!message.ParseFromString(std::string(bytes))) return Reason::kCorrupt;
  StampRecord record{.confirmed = message.confirmed(), .requested = message.requested()};
  for (const pb::Stamps::Stamp& in : message.valid()) {
    if (!record.valid.empty() && in.generation() <= record.newest().generation)
      return Reason::kCorrupt;
    record.valid.push_back(
        {{in.generation(), in.nonce(), in.time()}, in.writer(), Epoch{in.writer_epoch()}});
  }
  for (const pb::Stamps::Mount& in : message.mounts()) record.mounts[in.node()] = Epoch{in.epoch()};
  if (record.valid.empty() || record.confirmed > record.newest().generation ||
      record.requested > record.newest().generation + 1)
    return Reason::kCorrupt;
  return record;
}

}  // namespace etcfs::meta
