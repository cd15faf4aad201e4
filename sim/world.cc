#include "sim/world.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <cstdio>
#include <set>

#include "base/log.h"
#include "block/stamps/device_check.h"
#include "check/check.h"
#include "check/image.h"
#include "cluster/reservation_agent.h"
#include "meta/schema/features.h"
#include "peer/timing.h"
#include "sim/host/mkfs.h"
#include "sim/host/tuning.h"

namespace etcfs::sim {
namespace {

// Of two arenas in one run of sixteen: there space goes to and fro between the nodes. And of a part
// of one in another: there what is freed is soon used again.
constexpr bool tiny(std::uint64_t seed) { return seed % 16 == 11; }
constexpr std::uint64_t device_bytes(std::uint64_t seed) {
  return tiny(seed) ? 400 * kKiB : (seed % 8 == 3 ? 32 : 256) * kMiB;
}
// In half of the runs on a small device, large preallocations fill it.
constexpr std::uint64_t preallocation_bytes(std::uint64_t seed) {
  return seed % 8 == 3 && seed % 32 >= 16 ? device_bytes(seed) / 2 : 0;
}
constexpr std::uint64_t kArenaBlocks = 4096;  // 16 MiB
// Every revision of etcd is checked (I1), and what is appended together often does not commit
// together.
constexpr bool closely(std::uint64_t seed) { return seed % 16 == 6; }
// Most operations are of the kinds that can be forwarded.
bool forwards(const SimOptions& options) {
  return options.forwarding || (options.seed / 2 % 4 == 2 && options.seed % 6 != 5);
}
// Half of those runs forward whenever they can. Most others have the shipped policy.
cluster::SharingMode sharing_mode(const SimOptions& options) {
  if (forwards(options) && (options.forwarding || options.seed / 8 % 2 == 0)) return cluster::SharingMode::kForward;
  return !forwards(options) && options.seed / 8 % 4 == 0 ? cluster::SharingMode::kMove : cluster::SharingMode::kAutomatic;
}
// Longer than everything that may rightly take long: TTL, late replies, a dead node's locks.
constexpr Nanos kStuckAfter = std::chrono::seconds(120);
// A write that is under way when its node dies arrives within late_max of the device; with its
// latency.
constexpr Nanos kInPlaceGrace = std::chrono::milliseconds(8'400);
constexpr const char* kQuotaError =
    "etcd's database has reached its quota: operations that need a commit wait. Run etcfsctl "
    "rescue, defragment etcd's members and disarm the alarm";

}  // namespace

World::World(rt::Runtime& runtime, const SimOptions& options)
    : runtime_(runtime),
      options_(options),
      errors_(runtime, options.verbose),
      random_(options.seed * 0x9e3779b97f4a7c15ull + 1),
      keys_(kFsName),
      etcd_(runtime),
      disk_(runtime, device_bytes(options.seed), {.volatile_cache = random_.below(4) != 0}) {
  const auto drawn = static_cast<unsigned>(forwards(options_) ? 2 + below(2) : 1 + below(3));
  const unsigned nodes = options_.nodes > 0 ? options_.nodes : drawn;
  for (unsigned n = 0; n < nodes; n++) {
    auto slot = std::make_unique<Slot>(etcd_, disk_, network_, "node" + std::to_string(n));
    slot->number = n;
    slot->on_fenced = [this, &slot = *slot] {
      changed_.notify_all();
      if (slot.over) return;
      slot.failed = true;
      fail(fmt::format("{} was fenced although it was alive and connected", slot.name()));
    };
    // Apart by less than the margin of the deadline allows for.
    slot->ttl = cluster::MembershipOptions{}.ttl * (96 + below(9)) / 100;
    slots_.push_back(std::move(slot));
  }
  most_under_way_ = 1 + static_cast<unsigned>(below(4));
  if (options_.etcd_faults && below(2) == 0) {
    kv_options_.lose_request = static_cast<unsigned>(below(100));
    kv_options_.lose_reply = static_cast<unsigned>(below(100));
    kv_options_.late = static_cast<unsigned>(below(50));
  }
  if (sharing_mode(options_) != cluster::SharingMode::kMove) history_.allow_forwarding();
  history_.observe([this](const Record& record) { check_operation(record); });
  etcd_.set_observer([this](const meta::WatchEvent& event) {
    epoch_raised(event);
    space_.sample();
    if (closely(options_.seed) &&
        std::exchange(checked_, event.kv.mod_revision) != event.kv.mod_revision)
      check_image("after a commit");
  });
  super_ = blank_super(disk_.size_bytes(), kArenaBlocks * kBlockBytes);
  super_.overwrite = below(3) == 0 ? meta::Overwrite::kInPlace : meta::Overwrite::kRedirect;
  super_.incompatible_features = meta::kFeatureStamps;
  if (options_.seed % 7 != 0) super_.incompatible_features |= meta::kFeatureFullChunks;
  if (options_.seed % 3 != 0) super_.incompatible_features |= meta::kFeatureMapRuns;
  super_.created = runtime_.wall_now();
  if (options_.seed % 5 != 1) super_.incompatible_features |= meta::kFeatureExtentRanges;
  if (options_.seed % 5 > 1) super_.incompatible_features |= meta::kFeatureChecksums;
  if (options_.seed % 5 > 2) super_.incompatible_features |= meta::kFeatureXxh3;
  if (options_.seed % 6 != 5 || forwards(options_))
    super_.incompatible_features |= meta::kFeaturePeerChannel;
  fence_agents_ = below(2) == 0 || options_.lying_agents;
  if (fence_agents_ && !options_.lying_agents && options_.seed % 5 < 2)
    reserved_disk_.emplace(options_.seed % 5 == 0 ? SimTarget::kScsi : SimTarget::kNvme);
  if (super_.overwrite == meta::Overwrite::kInPlace) device_options_.late_writes = 10'000;
  // A lie shows only if a crash leaves a write in flight, which lands after the fence.
  if (options_.lying_agents)
    device_options_ = {.latency_max = 5ms, .late_writes = 10'000, .late_max = 20s};
  disk_.on_write([this](const std::string& life, std::uint64_t block, std::uint64_t blocks) {
    check_write(life, block, blocks);
  });
}

World::~World() {
  for (auto& slot : slots_) bury(*slot);
}

void World::fail(std::string text) {
  if (!report_->right) return;
  report_->right = false;
  report_->text = std::move(text);
}

// What mkfs leaves.
void World::format() {
  meta::Inode root = empty_root();
  root.atime = root.mtime = root.ctime = root.btime = runtime_.wall_now();
  // In some runs its numbers are used up: its files are born in a second family.
  if (options_.seed % 8 == 3) root.birth_bound = kMaxIndex + 1;
  SimDevice device(disk_, "mkfs");
  const auto identity = block::write_identity(device, &super_);
  ETCFS_ASSERT(identity);
  super_.identity_hash = *identity;
  meta::Txn txn = mkfs_txn(super_, root);
  txn.success.emplace_back(
      meta::PutOp{meta::stamp_key(keys_), meta::encode(meta::StampRecord::of({}))});
  ETCFS_ASSERT(etcd_.txn(txn).done());
}

std::vector<World::Slot*> World::running() {
  std::vector<Slot*> up;
  for (auto& slot : slots_)
    if (slot->up) up.push_back(slot.get());
  return up;
}

void World::use_reservations(Slot& slot, bool succeeds) {
  // The daemon waits for the node's lock, which the requests of its last process hold.
  while (slot.has_orphaned_io()) rt::sleep_for(10ms);
  slot.reservations = std::make_unique<SimReservations>(*reserved_disk_, slot.name());
  slot.agent = std::make_unique<cluster::ReservationAgent>(
      *slot.reservations, slot.kv(), kFsName,
      cluster::FenceWaits{.longest_request = 1s, .unconfirmed_abort = 1s});
  slot.device().set_write_filter([this, &slot] { return reserved_disk_->may_write(slot.name()); });
  if (succeeds)
    slot.reservations->before_next(block::ReservationAction::kRegister,
                                   [this] { fail("a successor registered again"); });
}

void World::use_agent(Slot& slot, bool succeeds) {
  if (reserved_disk_) return use_reservations(slot, succeeds);
  const auto cut = [this](const cluster::FenceTarget& target) {
    for (auto& other : slots_)
      if (other->name() == target.node) other->cut_off_device(target.epoch);
  };
  slot.agent = std::make_unique<SimFenceAgent>(
      cut, SimFenceOptions{.latency_max = 1s, .failures = 2'000, .lies = options_.lying_agents});
}

void World::configure(const Slot& slot, daemon::NodeConfig& config) const {
  config.txn_ops_most = closely(options_.seed) ? 24 : 512;
  config.membership.ttl = slot.ttl;
  config.locks.in_place_grace = kInPlaceGrace;
  config.discard = options_.seed % 3 == 2;
  config.discard_bytes = 4 * kBlockBytes;
  // In half the runs a directory of four names is a large one, known in part.
  if (options_.seed % 2 == 1) {
    config.locks.load_limit = 2;
    config.fs.load_page = 2;
    config.fs.single_loads = 2;
    config.fs.least_known_names = 2;
  }
  // In half of those, files and names also leave the cache while they are locked.
  if (options_.seed % 4 == 3) {
    config.fs.cache = {.scanned_files = 1, .name_bytes = 256};
    config.fs.cached_inodes = 4;
  }
  // The mover works wherever there is the least reason to.
  config.fs.mover = {.quiet = 200ms, .look = 50ms, .many_pieces = 2, .free_arenas = 1};
  // So does the scrubber. It logs every finding and every freed leak as an ERROR, which fails the
  // run.
  config.scrub = cluster::scrub::Options{.interval = 200ms,
                                         .key_rate = options_.seed % 3 == 0 ? 0U : 2000U,
                                         .read_data = options_.seed % 5 == 0,
                                         .page_keys = options_.seed % 2 == 1 ? 4U : 500U,
                                         .checkpoint_interval = 100ms};
  draw_tuning(options_.seed, config);
  config.locks.sharing.bytes_per_answer = 1;  // even small files answer queries
  config.locks.sharing.mode = sharing_mode(options_);
  if (tiny(options_.seed)) config.fs.dirty_age = 10ms;
  if (options_.seed % 3 == 1) config.fs.step_changes = 1 + options_.seed % 4;
  if (options_.seed % 7 < 3) config.fs.clusters = {.min_file_bytes = 0, .outside_volumes = 4};
  if (!fence_agents_) return;
  config.fence_agent = slot.agent.get();
  config.fencing = {.time_limit = 3s, .first_pause = 200ms, .last_pause = 2s};
  config.membership.fence_agent = "simulated";
}

bool World::boot(Slot& slot, bool succeeds) {
  const bool disk_idle =
      std::ranges::none_of(slots_, [](const auto& other) { return other->has_orphaned_io(); });
  const std::string life = fmt::format("{}/{}", slot.name(), slot.exits() + 1);
  slot.failed = false;
  slot.begin_process({.device = device_options_,
                      .kernel = {.latency_max = 200us, .blocked_names = below(3) == 0 ? 500u : 0u},
                      .journal = true,
                      .sender = life,
                      .configure = [this, &slot, disk_idle](daemon::NodeConfig& config) {
                        config.host.device_lock_taken = disk_idle;
                        configure(slot, config);
                      }});
  // A successor that is late finds its epoch over, rightly; the judge counts on it to be in time.
  if (!succeeds) slot.set_message_faults(kv_options_);
  slot.kernel().on_question([&slot](Ino ino) { return slot.node().fs().known_attributes(ino); });
  if (fence_agents_) use_agent(slot, succeeds);
  std::optional<Result<void>> started;
  slot.spawn([&] {
    // A beat of the last life that arrives late looks like a living namesake: try again, as a
    // service manager does.
    Result<void> result = Reason::kBusy;
    for (int tries = 0; tries < 5 && !result && result.error() == Reason::kBusy; tries++)
      result = slot.start_node();
    started = result;
    changed_.notify_all();
  });
  if (!changed_.wait_until(rt::now() + kStuckAfter, [&] { return started.has_value(); })) {
    fail(slot.name() + " does not come up");
    return false;
  }
  if (!*started) {
    fail(fmt::format("{} does not start: {}", slot.name(), reason_name(started->error())));
    return false;
  }
  slot.set_message_faults(kv_options_);
  slot.publish();
  slot.up = true;
  lives_[life] = {slot.name(), slot.epoch()};
  if (succeeds && slot.node().generation() == 0) fail(slot.name() + " gave up an epoch that stood");
  start_clients(slot);
  return true;
}

void World::start_clients(Slot& slot) {
  const std::uint64_t clients = slot.clients.empty() ? 1 + below(3) : 0;
  for (std::uint64_t i = 0; i < clients; i++)
    slot.clients.push_back(std::make_unique<Client>(
        Client::Deps{slot.number, &slot.node(), slot.kernel(), history_, options_.kernel_caches,
                     [&slot] { return slot.over; },
                     [this, &slot](const Op& op, const Outcome& outcome) {
                       fail(fmt::format("{} answered after it was fenced: {}", slot.name(),
                                        to_string(op, outcome)));
                     },
                     [&slot] {
                       if (slot.woken && rt::now() < slot.node().membership().deadline())
                         slot.woken = false;
                       return slot.woken;
                     },
                     [&slot] { return slot.device_failed; }, preallocation_bytes(options_.seed),
                     forwards(options_)},
        random_.next()));
  for (auto& client : slot.clients) {
    client->attach(slot.node(), slot.memory());
    slot.spawn([this, &slot, client = client.get()] { client_loop(slot, *client); });
  }
}

void World::client_loop(Slot& slot, Client& client) {
  while (!slot.failed) {
    changed_.wait([&] { return issuing_ && under_way_ < most_under_way_; });
    {
      struct UnderWay {
        explicit UnderWay(World& w) : w(w) { w.under_way_++; }
        ~UnderWay() {
          w.under_way_--;
          w.changed_.notify_all();
        }
        World& w;
      } under_way(*this);
      steps_++;
      if (!client.step()) return;
    }
    if (runtime_.random_below(4) == 0)
      rt::sleep_for(Nanos(runtime_.random_below(20'000'000)));
    else
      rt::yield();
  }
}

void World::bury(Slot& slot) {
  slot.crash();
  space_.drop_node(slot.number);
  slot.clients.clear();
  slot.agent.reset();
  slot.up = slot.over = slot.woken = slot.device_failed = false;
}

// The serving process dies while no request is under way, in the middle of whatever else it does,
// and another one goes on. For the clients, who stay, nothing has happened: what was answered is
// there, synced or not.
void World::replace(Slot& slot) {
  if (!drain()) return;
  for (std::uint64_t n = below(50); n > 0; n--) rt::yield();
  if (below(2) == 0) rt::sleep_for(Nanos(below(60'000'000)));
  const History::Crash crash{slot.number, slot.node().stream().last_committed()};
  slot.end_process();
  const Time limit = rt::now() + 500ms;
  while (slot.has_orphaned_io() && rt::now() < limit) rt::sleep_for(1ms);
  slot.up = false;
  if (slot.has_orphaned_io()) {  // nobody may go on: the death of the node
    bury(slot);
    history_.crashed({crash});
    count("crash");
    if (boot(slot)) recheck();
    return;
  }
  count("successor");
  boot(slot, true);
}

void World::crash(std::vector<Slot*> victims, bool power_cut) {
  std::vector<History::Crash> crashes;
  for (Slot* slot : victims)
    crashes.push_back({slot->number, slot->node().stream().last_committed()});
  if (power_cut) {
    SimHost::cut_power(disk_, {victims.begin(), victims.end()});
    count("power cut");
  }
  for (Slot* slot : victims) {
    bury(*slot);
    count("crash");
  }
  history_.crashed(std::move(crashes));
  check_image("after a crash");
}

// At any moment: some number of steps of anything from now.
void World::kill_somewhere(const std::vector<Slot*>& victims) {
  // With much that is done and on the device, and not in etcd.
  const bool stalls = options_.etcd_faults && below(3) == 0;
  if (stalls) {
    count("death without etcd");
    etcd_.set_available(false);
    rt::sleep_for(Nanos(below(1'500'000'000)));
  }
  for (std::uint64_t n = below(200); n > 0; n--) rt::yield();
  if (below(2) == 0) rt::sleep_for(Nanos(below(5'000'000)));
  for (std::uint64_t n = below(20); n > 0; n--) rt::yield();
  // With a write of file data under way, which may arrive long after its death.
  if (below(2) == 0 || options_.lying_agents) {
    const bool in_place = super_.overwrite == meta::Overwrite::kInPlace && !options_.lying_agents;
    const auto ready = [&] {
      return in_place ? overwriting(*victims.front())
                      : victims.front()->device().last_write().first != 0;
    };
    for (int n = 0; n < 20'000 && !ready(); n++) rt::sleep_for(100us);
  }
  crash(victims, victims.size() == slots_.size() && below(2) == 0);
  if (stalls) etcd_.set_available(true);
}

bool World::overwriting(const Slot& slot) {
  const auto [block, blocks] = slot.device().last_write();
  if (blocks == 0) return false;
  const std::string prefix = keys_.all("i");
  const auto inodes = etcd_.range({prefix, meta::prefix_end(prefix)}, {});
  for (const meta::KeyValue& kv : inodes->kvs) {
    const auto inode = meta::decode_inode(kv.value);
    for (const meta::Extent& e : inode->extents)
      if (e.device_block < block + blocks && block < e.device_block + e.blocks) return true;
  }
  return false;
}

bool World::drain() {
  issuing_ = false;
  if (changed_.wait_until(rt::now() + kStuckAfter, [&] { return under_way_ == 0; })) return true;
  std::string text = "operations do not end:";
  for (const Record& r : history_.records())
    if (!r.outcome) text += "\n  " + to_string(r.op);
  fail(std::move(text));
  return false;
}

bool World::in_node(Slot& slot, std::function<bool()> body) {
  auto result = std::make_shared<std::optional<bool>>();
  slot.spawn([this, result, body = std::move(body)] {
    *result = body();
    changed_.notify_all();
  });
  if (!changed_.wait_until(rt::now() + kStuckAfter, [&] { return result->has_value(); })) {
    std::string text = slot.name() + " does not answer:";
    for (const Record& r : history_.records())
      if (!r.outcome && r.op.number + 20 > history_.records().size())
        text += "\n  " + to_string(r.op);
    fail(std::move(text));
    return false;
  }
  return **result;
}

// Nothing is under way: some node reads everything, then all nodes make durable what they did.
bool World::recheck() {
  auto up = running();
  check_no_waits();
  Slot& reader = *up[below(up.size())];
  bool right = in_node(reader, [&] { return reader.clients.front()->walk(); });
  for (Slot* slot : up) right = right && sync(*slot);
  if (!right) fail("a node stopped serving while the tree was read");
  if (right) history_.checkpoint();
  return right;
}

// What a failure of the device has left to be told is told first.
bool World::sync(Slot& slot) {
  bool done = false;
  for (unsigned tries = 0; tries < 10 && !done; tries++) {
    const auto syncfs = [&] {
      const std::optional<bool> synced = slot.clients.front()->syncfs();
      done = synced.value_or(false);
      return synced.has_value();
    };
    if (!in_node(slot, syncfs)) return false;
    if (!done) rt::sleep_for(300ms);
  }
  return done;
}

void World::restart_cleanly(Slot& slot) {
  if (!drain()) return;
  if (!sync(slot)) return fail("cannot sync");
  if (!in_node(slot, [&slot] {
        (void)slot.node().stop();
        return true;
      }))
    return;
  history_.left(slot.number);
  bury(slot);
  check_image("after a clean stop");
  count("restart");
  if (below(2) == 0) rt::sleep_for(Nanos(below(5'000'000'000)));
  boot(slot);
}

// Whoever fences the node that is cut off does so with this very commit. From here on the others
// may see what it loses, and nothing that it answers counts.
void World::epoch_raised(const meta::WatchEvent& event) {
  if (!cut_ || cut_->over || event.kv.key != keys_.epoch(cut_->name())) return;
  cut_->over = true;
  count("fenced");
  // Who has stood still could not drop anything.
  for (const auto& client : cut_->clients)
    if (const Ino ino = client->readable_past_us(); ino != Ino{} && !cut_->woken)
      fail(
          fmt::format("{} is fenced, and its kernel still has pages of {:x}", cut_->name(), ino.v));
  history_.crashed({{cut_->number, cut_->node().stream().last_committed()}});
}

void World::cut_off(Slot& slot) {
  // Requests that still arrive are beats that others see, while the node itself has no proof of
  // them.
  constexpr std::array kWays{"replies cut off", "requests cut off", "cut off", "stopped"};
  const std::size_t way = below(kWays.size());
  count(kWays[way]);
  cut_ = &slot;
  most_under_way_ += 3;  // its operations wait, and are not to keep the others from theirs
  changed_.notify_all();
  constexpr std::array kPartitions{Partition::kReplies, Partition::kRequests, Partition::kBoth,
                                   Partition::kNone};
  slot.set_partition(kPartitions[way]);
  const Nanos lasts(below(12'000'000'000));
  if (way == 3) {  // in the middle of whatever it does, and goes on with that
    for (std::uint64_t n = below(200); n > 0; n--) rt::yield();
    slot.woken = true;
    slot.pause(lasts);
  }
  rt::sleep_for(lasts);
  slot.set_partition(Partition::kNone);
  // Until it has been heard again it may yet be fenced.
  const Revision healed = etcd_.revision();
  if (!slot.over) rt::sleep_for(1s + Nanos(below(3'000'000'000)));
  // After a TTL without replies, its heartbeats wait for a probe, which may be lost.
  const auto is_heard = [&] {
    const auto beats = etcd_.range({keys_.beat(slot.name())}, {});
    return !beats || beats->kvs.empty() || beats->kvs[0].mod_revision > healed;
  };
  for (const Time end = rt::now() + slot.ttl; !slot.over && !is_heard() && rt::now() < end;)
    rt::sleep_for(100ms);
  most_under_way_ -= 3;
  if (!slot.over) {
    cut_ = nullptr;
    return;
  }
  if (!changed_.wait_until(rt::now() + kStuckAfter, [&] { return slot.node().fenced(); }))
    return fail(slot.name() + " does not learn that it was fenced");
  cut_ = nullptr;
  bury(slot);
  check_image("after a fence");
  if (!drain()) return;
  if (!running().empty() && below(2) == 0 && !recheck()) return;
  if (boot(slot)) recheck();
}

void World::trouble_etcd() {
  const Nanos lasts(below(10'000'000'000));
  switch (below(3)) {
    case 0:
      count("no quorum");
      etcd_.set_available(false);
      rt::sleep_for(lasts);
      etcd_.set_available(true);
      break;
    case 1:
      count("NOSPACE alarm");
      errors_.allow(kQuotaError);
      etcd_.cross_quota();
      rt::sleep_for(lasts);
      etcd_.set_nospace(false);
      break;
    default:
      count("leases revoked");
      etcd_.revoke_leases();
  }
  if (below(2) == 0) rt::sleep_for(Nanos(below(4'000'000'000)));
}

// Fewer failures than it takes to lose something: a write with a media error is tried once more.
void World::trouble_device(Slot& slot) {
  count("device errors");
  const bool media = below(2) == 0;  // other errors must reach no program
  slot.device_failed = slot.device_failed || media;
  const unsigned kind = static_cast<unsigned>(below(3)),
                 times = 1 + static_cast<unsigned>(below(5));
  slot.fail_device({.reads = kind == 0 ? times : 0,
                    .writes = kind == 1 ? (media ? 1 : times) : 0,
                    .flushes = kind == 2 ? 1U : 0U,
                    .error = media ? Reason::kMedia : Reason::kIo});
  rt::sleep_for(Nanos(below(3'000'000'000)));
  slot.fail_device({});
}

void World::partition_peers() {
  network_.heal();
  if (!options_.etcd_faults || below(4) != 0) return;
  const std::string& from = slots_[below(slots_.size())]->name();
  const bool both_ways = below(2) == 0;
  for (const auto& slot : slots_) {
    if (slot->name() == from || below(3) == 0) continue;
    count("partition between nodes");
    network_.set_blocked(from, slot->name(), true);
    network_.set_blocked(slot->name(), from, both_ways);
  }
}

void World::disturb() {
  partition_peers();
  auto up = running();
  if (below(4) == 0 &&
      !tiny(options_.seed)) {  // any number of blocks: the last arena is partial from then on
    count("growth");
    disk_.grow(disk_.size_bytes() + below(2 * kArenaBlocks) * kBlockBytes);
  }
  switch (below(options_.crashes ? 15 : 8)) {
    case 8:
    case 9:
      cut_off(*up[below(up.size())]);
      break;
    case 12:
    case 13:
      trouble_etcd();
      break;
    case 14:
      trouble_device(*up[below(up.size())]);
      break;
    case 0:
      count("new leader");
      etcd_.new_leader();
      break;
    case 1:
      count("compaction");
      if (etcd_.revision().v > 60) (void)etcd_.compact(Revision{etcd_.revision().v - 50});
      break;
    case 2: {  // shorter than a TTL
      count("short partition");
      Slot& slot = *up[below(up.size())];
      slot.partition(Nanos(below(800'000'000)));
      break;
    }
    case 3:
      restart_cleanly(*up[below(up.size())]);
      break;
    case 10:
    case 11:
      replace(*up[below(up.size())]);
      break;
    default: {
      if (!options_.crashes) break;
      std::vector<Slot*> victims{up[below(up.size())]};
      if (below(5) == 0) victims = up;
      kill_somewhere(victims);
      if (!drain()) return;
      const bool survivors = !running().empty();
      if (survivors && below(2) == 0) {
        // A dead node's forwarded change may take effect until its request expires.
        if (history_.has_late_changes()) rt::sleep_for(peer::request_lifetime(victims.front()->ttl));
        if (!recheck()) return;
      }
      if (below(2) == 0) rt::sleep_for(Nanos(below(6'000'000'000)));
      for (Slot* slot : victims)
        if (!boot(*slot)) return;
      recheck();
    }
  }
}

check::Image World::image_now() {
  check::Image image(keys_);
  for (const meta::KeyValue& kv : etcd_.dump())
    if (kv.key.starts_with(keys_.prefix())) image.add(kv);
  return image;
}

void World::check_image(const char* when) {
  check::Image image = image_now();
  image.revision = etcd_.revision();
  image.device_blocks = disk_.size_bytes() / kBlockBytes;
  const check::Findings findings = check::check_all(image);
  report_->images_checked++;
  const auto stamps = etcd_.range({.key = meta::stamp_key(keys_)}, {});
  for (const SimDisk::Block& first : {disk_.peek(0), disk_.peek_stable(0)}) {
    const block::DeviceState state{super_,
                                   {reinterpret_cast<const char*>(first.data()), first.size()},
                                   *meta::decode_stamps(stamps->kvs.at(0).value)};
    if (state.verdict() != block::DeviceVerdict::kMatches)
      fail(fmt::format("{}, the device {}", when, state.explain(kFsName)));
  }
  if (findings.empty()) return;
  std::string text = fmt::format("the image {} (revision {}) is wrong:", when, image.revision.v);
  for (std::size_t i = 0; i < findings.size() && i < 20; i++)
    text += "\n  " + to_string(findings[i]);
  fail(std::move(text));
}

void World::check_operation(const Record& record) {
  std::uint64_t message_faults = 0;
  for (const auto& [fault, times] : etcd_.faults()) message_faults += times;
  for (const auto& [fault, times] : network_.faults()) message_faults += times;
  progress_.count_message_faults(message_faults, rt::now());
  if (!record.outcome) {
    progress_.called(record.op, rt::now());
    space_.called(record.op);
    return;
  }
  if (record.outcome->error == Reason::kNoSpace) count("ENOSPC");
  if (const auto violation = progress_.returned(record.op, rt::now())) fail(*violation);
  if (const auto violation = space_.returned(record.op, *record.outcome)) fail(*violation);
}

std::uint64_t World::available_blocks() {
  // After the device has grown, a node uses only the part that it has seen.
  std::uint64_t total =
      meta::decode_super(etcd_.range({keys_.super(), {}}, {})->kvs.at(0).value)->device_blocks;
  std::uint64_t taken = enospc_allowance(total);
  std::set<std::pair<NodeName, Epoch>> reachable;
  for (Slot* slot : running()) {
    if (!slot->has_node()) continue;
    total = std::min(total, slot->device().size_bytes() / kBlockBytes);
    const block::Space& space = slot->node().space();
    taken += space.reserved_blocks() + space.allocated_unpublished_blocks();
    if (slot != cut_) reachable.emplace(slot->name(), slot->node().epoch());
  }
  const std::string prefix = keys_.all("arena");
  const auto arenas = etcd_.range({prefix, meta::prefix_end(prefix)}, {});
  for (const meta::KeyValue& kv : arenas->kvs) {
    const meta::Arena arena = *meta::decode_arena(kv.value);
    const bool usable = arena.owner.empty() || reachable.contains({arena.owner, arena.owner_epoch});
    taken += usable ? arena.used_blocks : kArenaBlocks;
  }
  return total - std::min(total, taken);
}

// I5: whatever reaches the device lies in arenas of its sender's epoch, also long after the
// sender's death.
void World::check_write(const std::string& life, std::uint64_t block, std::uint64_t blocks) {
  const auto sender = lives_.find(life);
  if (sender == lives_.end() || (block == 0 && blocks == 1)) return;  // any node writes stamps
  const auto& [node, epoch] = sender->second;
  const bool alive = std::any_of(slots_.begin(), slots_.end(), [&](const auto& slot) {
    return slot->running() && slot->device().node() == life;
  });
  if (!alive) check_late_write(life, block, blocks);
  // Where nothing is overwritten, what is written is nobody's (I8). (Too dear for each run.)
  if (super_.overwrite == meta::Overwrite::kRedirect && tiny(options_.seed))
    for (Ino ino : files_at(image_now(), block, blocks))
      fail(fmt::format("{} wrote to blocks {} to {}, of which file {:x} consists", life, block,
                       block + blocks, ino.v));
  for (std::uint64_t n = block / kArenaBlocks; n <= (block + blocks - 1) / kArenaBlocks; ++n) {
    const auto found = etcd_.range({keys_.arena(ArenaNo{static_cast<std::uint32_t>(n)}), {}}, {});
    const auto arena =
        found && !found->kvs.empty() ? meta::decode_arena(found->kvs[0].value) : meta::Arena{};
    if (!arena || (arena->owner == node && arena->owner_epoch == epoch)) continue;
    fail(fmt::format("{} (epoch {}) wrote to blocks {} to {}; arena {} belongs to '{}' (epoch {})",
                     life, epoch.v, block, block + blocks, n, arena->owner, arena->owner_epoch.v));
  }
}

std::set<Ino> World::files_at(const check::Image& image, std::uint64_t block,
                              std::uint64_t blocks) {
  // (Blocks that are only reserved read as zeros whatever arrives there.)
  const auto over = [&](const std::vector<meta::Extent>& extents) {
    return std::any_of(extents.begin(), extents.end(), [&](const meta::Extent& e) {
      const auto hit = [&](meta::DeviceRange r) {
        return r.block < block + blocks && block < r.end();
      };
      return !e.unwritten() && (hit({e.device_block, e.blocks}) || hit(e.sum_range()));
    });
  };
  std::set<Ino> files;
  for (const auto& [ino, inode] : image.inodes)
    if (over(inode.extents)) files.insert(ino);
  for (const auto& [ino, chunks] : image.external)
    for (const auto& [chunk, extents] : chunks)
      if (over(extents)) files.insert(ino);
  return files;
}

// Of a dead node, in place over what a file consists of: nobody may have taken that file over yet.
void World::check_late_write(const std::string& life, std::uint64_t block, std::uint64_t blocks) {
  check::Image image = image_now();
  const std::set<Ino> files = files_at(image, block, blocks);
  for (Ino ino : files)
    for (const auto& lock : image.locks) {
      const std::pair holder{lock.key.node, lock.key.epoch};
      if (lock.key.family != ino.family() || image.epochs[holder.first] != holder.second) continue;
      if (holder == lives_.at(life)) continue;  // not fenced yet
      // The record of a lender or a borrower covers more files than that node has.
      const auto lacks_file = [&](const auto& slot) {
        if (slot->name() != holder.first) return false;
        return !slot->up || slot->node().locks().usable(ino.family()).files.at(ino.index()) ==
                                meta::LockMode::kNone;
      };
      cluster::FileModes recorded;  // a lender may have the family in a record and in grants
      for (const auto& other : image.locks)
        if (other.key.family == ino.family() &&
            std::pair(other.key.node, other.key.epoch) == holder)
          recorded = merge(recorded, cluster::FileModes::of(other.record.files));
      if (recorded.all(meta::LockMode::kExclusive) && std::ranges::any_of(slots_, lacks_file))
        continue;
      for (const meta::FileRange& r : lock.record.files)
        if (r.first <= ino.index() && ino.index() <= r.last)
          fail(fmt::format(
              "{}, which is dead, wrote to file {:x}, which {} (epoch {}) has taken over", life,
              ino.v, lock.key.node, lock.key.epoch.v));
    }
}

// Nothing is under way: nobody who lives stands in the queue for an advisory lock.
void World::check_no_waits() {
  check::Image image = image_now();
  for (const auto& [ino, locks] : image.plocks)
    for (const meta::AdvisoryLock& wait : locks.waiting)
      for (const Slot* slot : running())
        if (slot->name() == wait.node && image.epochs[wait.node] == wait.epoch)
          fail(fmt::format("a wait of {} for ino {:x} was left behind", wait.node, ino.v));
}

void World::run(SimReport& report) {
  report_ = &report;
  format();
  check_image("after mkfs");
  if (options_.etcd_faults)
    for (auto& slot : slots_) slot->set_peer_faults(SimNetworkFaults::random());
  for (auto& slot : slots_)
    if (!boot(*slot)) return;
  while (steps_ < options_.steps && report.right) {
    issuing_ = true;
    changed_.notify_all();
    const std::size_t until = steps_ + 10 + below(60);
    if (!changed_.wait_until(rt::now() + kStuckAfter,
                             [&] { return steps_ >= until || !report.right; })) {
      drain();
      fail("no progress");
    }
    if (!report.right) return;
    check_image("at some moment");
    progress_.fault_began();
    disturb();
    progress_.fault_ended(rt::now());
  }
  if (!report.right || !drain() || !recheck()) return;
  for (auto& slot : slots_) {
    if (!in_node(*slot, [&slot] {
          (void)slot->node().stop();
          return true;
        }))
      return;
    history_.left(slot->number);
    bury(*slot);
  }
  check_image("at the end");
}

SimReport simulate_world(const SimOptions& options) {
  rt::Options o;
  o.simulated = true;
  o.seed = options.seed;
  o.stack_bytes = 256 * 1024;
  SimReport report;
  rt::Runtime runtime(o);
  const Time begin = runtime.now();
  {
    World world(runtime, options);
    rt::Group group(runtime, "world");
    group.spawn([&] {
      world.run(report);
      runtime.stop();
    });
    runtime.run();
    group.kill();
    world.finish(report);
  }
  report.virtual_seconds = std::chrono::duration<double>(runtime.now() - begin).count();
  report.trace_hash ^= runtime.schedule_hash();
  return report;
}

// Judges the history; not in a fiber.
void World::finish(SimReport& report) {
  for (auto& slot : slots_) bury(*slot);
  report.operations = history_.records().size();
  for (const auto& [fault, times] : etcd_.faults()) report.faults[fault] += times;
  for (const auto& [fault, times] : network_.faults()) report.faults[fault] += times;
  for (const Record& r : history_.records())
    if (r.outcome && r.outcome->error == Reason::kMetadataFull &&
        !report.faults.contains("NOSPACE alarm"))
      fail("etcd was never full: " + to_string(r.op, *r.outcome));
  report.trace_hash = history_.hash() * 31;
  if (std::string lines = errors_.violations(); !lines.empty()) fail(std::move(lines));
  if (!report.right) return;
  const History::Verdict verdict = history_.check(options_.max_states);
  report.most_states = verdict.most_states;
  report.inconclusive = verdict.inconclusive;
  if (!verdict.right) fail(verdict.text);
}

}  // namespace etcfs::sim
