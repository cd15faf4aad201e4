#include "meta/schema/lock_master.h"

#include <utility>

#include "lock_master.pb.h"
#include "meta/schema/key_syntax.h"

namespace etcfs::meta {
namespace {

constexpr std::size_t kTenureDigits = 16;

}  // namespace

std::string tenure_prefix(const Keys& keys) { return keys.all("tenure"); }

std::string tenure_key(const Keys& keys, const TenureKey& key) {
  std::string out = tenure_prefix(keys) + key.tenure.node + '/';
  key_syntax::append_hex(out, key.tenure.epoch.v, key_syntax::kEpochDigits);
  out += '/';
  key_syntax::append_hex(out, key.tenure.number, kTenureDigits);
  out += '/' + key.node + '/';
  key_syntax::append_hex(out, key.epoch.v, key_syntax::kEpochDigits);
  return out;
}

std::optional<TenureKey> parse_tenure_key(const Keys& keys, std::string_view key) {
  key_syntax::Cursor cursor = key_syntax::open(keys.prefix(), "tenure", key);
  const auto node_and_epoch = [&cursor](NodeName& node, Epoch& epoch) {
    node = cursor.until_slash();
    cursor.require(valid_node_name(node));
    cursor.literal("/");
    epoch = Epoch{cursor.hex(key_syntax::kEpochDigits)};
  };
  TenureKey out;
  node_and_epoch(out.tenure.node, out.tenure.epoch);
  cursor.literal("/");
  out.tenure.number = cursor.hex(kTenureDigits);
  cursor.literal("/");
  node_and_epoch(out.node, out.epoch);
  return cursor.done() ? std::optional(std::move(out)) : std::nullopt;
}

std::string encode(const Tenure& tenure) {
  pb::Tenure message;
  message.set_open(tenure.open);
  message.set_wanted(tenure.wanted.v);
  return message.SerializeAsString();
}

Result<Tenure> decode_tenure(std::string_view bytes) {
  pb::Tenure message;
  if (!message.ParseFromString(std::string(bytes))) return Reason::kCorrupt;
  return Tenure{message.open(), Ino{message.wanted()}};
}

std::string encode(const LockCall& call) {
  pb::LockCall message;
  message.set_kind(static_cast<std::uint32_t>(call.kind));
  message.set_tenure(call.tenure);
  message.set_ino(call.ino.v);
  message.set_delegation(call.delegation);
  message.set_op(call.op);
  message.set_version(call.version);
  message.set_locks(encode(call.locks));
  return message.SerializeAsString();
}

Result<LockCall> decode_lock_call(std::string_view bytes) {
  pb::LockCall message;
  if (!message.ParseFromString(std::string(bytes))) return Reason::kCorrupt;
  ETCFS_TRY(AdvisoryLocks locks, decode_advisory(message.locks()));
  return LockCall{.kind = static_cast<LockCall::Kind>(message.kind()),
                  .tenure = message.tenure(),
                  .ino = Ino{message.ino()},
                  .delegation = message.delegation(),
                  .op = message.op(),
                  .version = message.version(),
                  .locks = std::move(locks)};
}

std::string encode(const LockReply& reply) {
  pb::LockReply message;
  message.set_status(static_cast<std::uint32_t>(reply.status));
  message.set_result(reply.result);
  message.set_version(reply.version);
  message.set_locks(encode(reply.locks));
  if (reply.conflict) message.set_conflict(encode(AdvisoryLocks{.held = {*reply.conflict}}));
  return message.SerializeAsString();
}

Result<LockReply> decode_lock_reply(std::string_view bytes) {
  pb::LockReply message;
  if (!message.ParseFromString(std::string(bytes))) return Reason::kCorrupt;
  LockReply reply{.status = static_cast<LockReply::Status>(message.status()),
                  .result = message.result(),
                  .version = message.version()};
  ETCFS_TRY(reply.locks, decode_advisory(message.locks()));
  ETCFS_TRY(const AdvisoryLocks conflict, decode_advisory(message.conflict()));
  if (!conflict.held.empty()) reply.conflict = conflict.held.front();
  return reply;
}

}  // namespace etcfs::meta
