#include "ctl/qualify/meeting.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "block/identity.h"
#include "block/little_endian.h"
#include "ctl/progress/waiting.h"

namespace etcfs::ctl::qualify {
namespace {

constexpr Nanos kFarewell = 3 * kLeaseTtl;
constexpr Nanos kFirstPoll = 2ms, kSlowestPoll = 200ms;

Err etcd_failure(Reason reason) {
  return {Reason::kUnavailable, fmt::format("etcd: {}", reason_text(reason))};
}

}  // namespace

Meeting::Meeting(const Context& context, Nanos patience, std::function<bool()> interrupted)
    : context_(context),
      patience_(patience),
      interrupted_(std::move(interrupted)),
      prefix_(context.keys.all("qualify")),
      id_(fmt::format("{:016x}", rt::Runtime::current().random())),
      keepalive_(rt::Runtime::current(), "qualify lease") {}

Meeting::~Meeting() { keepalive_.kill(); }

Result<Meeting::Room> Meeting::load() const {
  const auto reply =
      context_.kv.range({prefix_, meta::prefix_end(prefix_)}, {}, context_.deadline());
  if (!reply) return etcd_failure(reply.error());
  Room room;
  for (const meta::KeyValue& item : reply->kvs) room[item.key] = item;
  return room;
}

// `check` and backups would find the keys in an existing filesystem.
Result<void> Meeting::put(const std::string& key, const std::string& value) const {
  const meta::Txn txn{.compares = {{.key = context_.keys.super()}},
                      .success = {meta::PutOp{key, value, lease_}}};
  for (const Time end = context_.deadline();; rt::sleep_for(kSlowestPoll)) {
    const meta::TxnOutcome outcome = context_.kv.txn(txn, std::min(end, rt::now() + 2s));
    if (outcome.done() && outcome.reply.succeeded) return {};
    if (outcome.done())
      return invalid(fmt::format("a filesystem named '{}' exists: give --fs an unused name",
                                 context_.common.fs_name));
    if (outcome.reason == Reason::kNotFound)
      return Err(Reason::kUnavailable, "this host's lease in etcd has expired");
    if (rt::now() + kSlowestPoll >= end) return etcd_failure(outcome.reason);
  }
}

Result<void> Meeting::poll(Nanos limit, bool interruptible,
                           const std::function<Result<bool>(const Room&)>& done) const {
  const Waiting waiting(paired_ ? "the other host" : "this command to be run on a second host");
  const Time end = rt::now() + limit;
  for (Nanos pause = kFirstPoll;; pause = std::min(pause * 3 / 2, kSlowestPoll)) {
    if (interruptible && interrupted_()) return Reason::kInterrupted;
    ETCFS_TRY(const Room room, load());
    if (!room.contains(host_key(id_)))
      return Err(Reason::kUnavailable, "this host's keys in etcd have expired or were deleted");
    ETCFS_TRY(const bool finished, done(room));
    if (finished) return {};
    if (rt::now() >= end)
      return Err(Reason::kTimeout,
                 paired_ ? "the other host has not answered in time"
                         : "no second host has come: run the command there too, with the same "
                           "--etcd and --fs");
    rt::sleep_for(pause);
  }
}

Result<void> Meeting::enter() {
  const auto lease = context_.kv.lease_grant(kLeaseTtl, context_.deadline());
  if (!lease) return etcd_failure(lease.error());
  lease_ = *lease;
  keepalive_.spawn([this] {
    for (;; rt::sleep_for(kLeaseTtl / 5))
      (void)context_.kv.lease_keepalive(lease_, rt::now() + kLeaseTtl / 5);  // poll() sees a loss
  });
  return put(host_key(id_), {});
}

Result<bool> Meeting::try_pairing(const Room& room) {
  std::map<Revision, const meta::KeyValue*> hosts;  // by age
  Revision latest;
  for (const auto& [key, item] : room) {
    if (key.starts_with(host_key({}))) hosts[item.create_revision] = &item;
    if (key.starts_with(prefix_ + "said/")) latest = std::max(latest, item.mod_revision);
  }
  if (!first_look_) first_look_ = latest;
  if (hosts.size() < 2) return false;
  const std::array pair{hosts.begin()->second, std::next(hosts.begin())->second};
  seat_ = pair[0]->key == host_key(id_) ? 0 : 1;
  if (pair.at(seat_)->key != host_key(id_)) {
    if (latest <= *first_look_) return false;  // the two may be dead
    return Err(Reason::kBusy, "two other hosts are running this command with the same --fs");
  }
  const meta::KeyValue& other = *pair.at(1 - seat_);
  partner_ = other.key.substr(host_key({}).size());
  if (pair.at(seat_)->value != partner_) ETCFS_CHECK(put(host_key(id_), partner_));
  run_ = block::load_le(block::sha256(pair[0]->key + pair[1]->key), 0);
  return other.value == id_;
}

Result<void> Meeting::join() {
  ETCFS_CHECK(enter());
  ETCFS_CHECK(poll(patience_, true, [this](const Room& room) { return try_pairing(room); }));
  paired_ = true;
  return {};
}

Result<Meeting::Texts> Meeting::exchange(const std::string& text) {
  const std::string topic = std::to_string(exchanges_++);
  Texts texts{text, text};
  ETCFS_CHECK(put(said_key(id_, topic), text));
  ETCFS_CHECK(poll(patience_, true, [&](const Room& room) -> Result<bool> {
    if (const auto said = room.find(said_key(partner_, topic)); said != room.end()) {
      texts.at(1 - seat_) = said->second.value;
      return true;
    }
    if (const auto stop = room.find(said_key(partner_, "stop")); stop != room.end())
      return Err(Reason::kShutdown, "the other host has stopped: " + stop->second.value);
    if (room.contains(host_key(partner_))) return false;
    return Err(Reason::kShutdown, "the command on the other host has ended or lost etcd");
  }));
  return texts;
}

Result<std::string> Meeting::turn(int seat, const std::function<Result<std::string>()>& task) {
  std::string text;
  if (seat == seat_) {
    ETCFS_TRY(text, task());
  }
  ETCFS_TRY(const Texts texts, exchange(text));
  return texts.at(seat);
}

void Meeting::say_and_wait(const std::string& topic, const std::string& text) const {
  if (!paired_ || !put(said_key(id_, topic), text)) return;
  (void)poll(kFarewell, false, [&](const Room& room) -> Result<bool> {
    return room.contains(said_key(partner_, topic)) || !room.contains(host_key(partner_));
  });
}

void Meeting::stop(const std::string& cause) { say_and_wait("stop", cause); }

// Without the wait, a mkfs that follows could overtake the other host's restoring of the blocks.
void Meeting::leave() {
  say_and_wait("done", {});
  keepalive_.kill();
  if (lease_ != 0) (void)context_.kv.lease_revoke(lease_, context_.deadline());  // or it expires
}

}  // namespace etcfs::ctl::qualify
