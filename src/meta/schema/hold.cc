// The value of hold/<ino>/<node>. records.h declares these functions.
#include "etcfs.pb.h"
#include "meta/schema/records.h"

namespace etcfs::meta {

std::string encode_hold(Epoch v, bool executing, bool locking) {
  pb::Hold m;
  m.set_locking(locking);
  m.set_executing(executing);
  m.set_epoch(v.v);
  return m.SerializeAsString();
}

Result<Epoch> decode_hold(std::string_view bytes) {
  pb::Hold m;
  if (!m.ParseFromArray(bytes.data(), static_cast<int>(bytes.size()))) return Reason::kCorrupt;
  return Epoch{m.epoch()};
}

Result<bool> decode_hold_executing(std::string_view bytes) {
  pb::Hold m;
  if (!m.ParseFromArray(bytes.data(), static_cast<int>(bytes.size()))) return Reason::kCorrupt;
  return m.executing();
}

Result<bool> decode_hold_locking(std::string_view bytes) {
  pb::Hold m;
  if (!m.ParseFromArray(bytes.data(), static_cast<int>(bytes.size()))) return Reason::kCorrupt;
  return m.locking();
}

}  // namespace etcfs::meta
