#include "sim/host/sim_host.h"

#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>

#include "daemon/handover.h"
#include "meta/forwarding_kv.h"
#include "meta/schema/features.h"
#include "sim/host/mkfs.h"

namespace etcfs::sim {
namespace {

// Passes a node's requests to etcd, and calls the host's hooks around them.
class TappedKv final : public meta::ForwardingKv {
 public:
  TappedKv(SimHost& host, SimKv& kv) : ForwardingKv(kv), host_(host), kv_(kv) {}

  Result<meta::RangeReply> range(const meta::RangeOp& op, Revision at, Time deadline) override {
    auto reply = kv_.range(op, at, deadline);
    if (const auto hook = host_.after_read) hook(op);
    return reply;
  }
  meta::TxnOutcome txn(const meta::Txn& txn, Time deadline) override {
    const Nanos patience = deadline - rt::now();
    if (const auto hook = host_.before_write; hook && is_write(txn)) hook(txn);
    auto outcome = kv_.txn(txn, rt::now() + patience);
    if (const auto hook = host_.after_write; hook && is_write(txn)) hook(txn);
    for (const meta::KvOp& op : txn.success)
      if (const auto hook = host_.after_read; hook && std::holds_alternative<meta::RangeOp>(op))
        hook(std::get<meta::RangeOp>(op));
    return outcome;
  }

 private:
  bool is_write(const meta::Txn& txn) const {
    return changes(txn, keys_.prefix()) && !changes(txn, keys_.all("beat"));
  }

  SimHost& host_;
  SimKv& kv_;
  const meta::Keys keys_{kFsName};
};

}  // namespace

bool changes(const meta::Txn& txn, std::string_view prefix) {
  return std::ranges::any_of(txn.success, [&](const meta::KvOp& op) {
    if (const auto* put = std::get_if<meta::PutOp>(&op)) return put->key.starts_with(prefix);
    if (const auto* erase = std::get_if<meta::DeleteOp>(&op)) return erase->key.starts_with(prefix);
    const auto* nested = std::get_if<meta::TxnOp>(&op);
    return nested != nullptr && changes(*nested->txn, prefix);
  });
}

struct SimHost::Process {
  Process(SimHost& host, ProcessOptions options_in)
      : options(std::move(options_in)),
        group(host.etcd_.runtime(), host.name_),
        kv(host.etcd_, group),
        tapped(host, kv) {}

  const ProcessOptions options;
  rt::Group group;
  SimKv kv;
  TappedKv tapped;
  SimKvOptions message_faults;
  bool ended = false;
  std::shared_ptr<const daemon::Predecessor> predecessor;
  std::shared_ptr<fs::EndedEpoch> fenced_epoch;  // during a rejoin
};

struct SimHost::Journal {
  Journal() = default;
  ~Journal() {
    reopened.reset();
    file.reset();
    ::close(fd);
  }
  Journal(const Journal&) = delete;
  Journal& operator=(const Journal&) = delete;

  const int fd = ::memfd_create("sim", MFD_CLOEXEC);
  std::unique_ptr<MemoryFile> file = MemoryFile::create(fd, SIZE_MAX / 2);
  std::unique_ptr<MemoryFile> reopened;  // by the successor
};

SimHost::SimHost(SimKvServer& etcd, SimDisk& disk, SimNetwork& network, std::string name)
    : etcd_(etcd), disk_(&disk), network_(network), name_(std::move(name)) {}

SimHost::~SimHost() {
  on_exit = {};
  crash();
}

// --- Starting

void SimHost::begin_process(ProcessOptions options) {
  ETCFS_ASSERT(!running());
  if (options.sender.empty()) options.sender = name_;
  paths_.push_back({std::make_unique<SimDevice>(*disk_, options.sender, options.device)});
  inherited_ = std::exchange(journal_, options.journal ? std::make_unique<Journal>() : nullptr);
  if (!inherited_) kernel_ = std::make_unique<SimKernelCache>(etcd_.runtime(), options.kernel);
  process_ = std::make_unique<Process>(*this, std::move(options));
  if (!inherited_) return;
  inherited_->reopened = MemoryFile::open(inherited_->fd);
  process_->predecessor =
      std::make_shared<const daemon::Predecessor>(daemon::predecessor_of(*inherited_->reopened));
}

void SimHost::use_disk(SimDisk& disk) {
  disk_ = &disk;
  const ProcessOptions& options = process_->options;
  paths_.back() = {std::make_unique<SimDevice>(disk, options.sender, options.device)};
}

// The Node is built in a fiber of the process, so that the groups of its services die with it.
Result<void> SimHost::start_node() {
  daemon::NodeConfig config;
  config.fs_name = kFsName;
  config.name = name_;
  config.host = {.boot_id = "boot",
                 .machine_id = "machine-" + name_,
                 .device_dev = 1,
                 .device_ino = 1,
                 .device_lock_taken = true};
  config.membership.features = meta::kKnownFeatures;
  config.peer_transport = [this] { return network_.make_transport(name_); };
  config.memory = journal_ ? journal_->file.get() : nullptr;
  config.predecessor = process_->predecessor;
  config.ended = process_->fenced_epoch;
  if (process_->options.configure) process_->options.configure(config);
  node_ = std::make_unique<daemon::Node>(process_->tapped, device(), *kernel_, std::move(config));
  if (on_fenced) node_->on_fenced(on_fenced);
  return node_->start();
}

void SimHost::publish() {
  epoch_ = paths_.back().epoch = node_->epoch();
  if (journal_) daemon::seal(*journal_->file, *node_, exits_ + 1);
  process_->predecessor.reset();
  inherited_.reset();
}

void SimHost::rejoin() {
  node_->fs().abandon();
  (void)node_->stop();
  process_->fenced_epoch = node_->retire();
  for (;; rt::sleep_for(100ms)) {
    node_.reset();
    while (device().requests_in_flight() > 0) rt::sleep_for(10ms);
    if (start_node()) break;
  }
  process_->fenced_epoch.reset();
  publish();
}

// --- Faults

void SimHost::end_process() {
  if (!running()) return;
  process_->ended = true;
  process_->group.kill();
  node_.reset();
  process_->predecessor.reset();
  process_->fenced_epoch.reset();
  exits_++;
  if (on_exit) on_exit();
}

void SimHost::crash() {
  if (running()) network_.power_off(name_);
  end_process();
  journal_.reset();
  inherited_.reset();
}

void SimHost::cut_power(SimDisk& disk, const std::vector<SimHost*>& hosts) {
  for (SimHost* host : hosts) host->crash();
  disk.power_cut();
}

void SimHost::pause(Nanos duration) {
  if (running()) process_->group.freeze(rt::now() + duration);
}

void SimHost::set_message_faults(const SimKvOptions& faults) {
  process_->message_faults = faults;
  kv().set_options(faults);
}

void SimHost::set_partition(Partition partition) {
  constexpr unsigned kAlways = 10'000;
  SimKvOptions faults = process_->message_faults;
  if (partition == Partition::kReplies) faults.lose_reply = kAlways;
  if (partition == Partition::kRequests) faults.lose_request = kAlways;
  if (partition == Partition::kReplies || partition == Partition::kRequests) faults.late = 0;
  kv().set_options(faults);
  kv().set_partitioned(partition == Partition::kBoth);
}

void SimHost::partition(Nanos duration) {
  if (!running()) return;
  const unsigned before = exits_;
  set_partition(Partition::kBoth);
  rt::sleep_for(duration);
  if (exits_ == before) set_partition(Partition::kNone);
}

void SimHost::fail_device(DeviceErrors errors) {
  device_errors_until_ = errors.reads + errors.writes + errors.flushes > 0
                             ? Time::max()
                             : std::min(device_errors_until_, rt::now());
  device().set_error(errors.error);
  device().fail_reads(errors.reads);
  device().fail_writes(errors.writes);
  device().fail_flushes(errors.flushes);
}

void SimHost::cut_off_device(Epoch last) {
  for (const Path& path : paths_)
    if (path.epoch <= last) path.device->cut_off();
}

// --- State

bool SimHost::running() const { return process_ && !process_->ended; }

bool SimHost::fenced() const {
  const auto stored = etcd_.range({meta::Keys(kFsName).epoch(name_)}, {});
  return *meta::decode_epoch(stored->kvs.at(0).value) != epoch_;
}

bool SimHost::has_orphaned_io() const {
  return std::any_of(paths_.begin(), paths_.end() - (running() ? 1 : 0),
                     [](const Path& path) { return path.device->unfinished() > 0; });
}

void SimHost::spawn(std::function<void()> body) { process_->group.spawn(std::move(body)); }
MemoryFile& SimHost::memory() { return *journal_->file; }
SimKv& SimHost::kv() { return process_->kv; }

}  // namespace etcfs::sim
