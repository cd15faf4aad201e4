#include "sim/scenarios/cluster.h"

#include <cstring>

#include "base/log.h"
#include "check/check.h"
#include "meta/schema/features.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/fakes/sim_network.h"
#include "sim/host/mkfs.h"

namespace etcfs::sim {
namespace {

// Logs changes to locks and lock requests, which show why an operation waits.
void log_lock_change(const meta::Keys& keys, const meta::WatchEvent& event) {
  if (!keys.parse_lock(event.kv.key) && !keys.parse_want(event.kv.key)) return;
  const auto letter = [](meta::LockMode mode) { return "-SX"[static_cast<int>(mode)]; };
  std::string modes = "deleted";
  if (const auto record = meta::decode_lock(event.kv.value); record && !event.kv.value.empty()) {
    modes = fmt::format("names:{}", letter(record->names));
    for (const meta::FileRange& range : record->files)
      modes += fmt::format(",{}-{}:{}", range.first, range.last, letter(range.mode));
    if (record->borrower) modes += ",borrower";
  }
  ETCFS_LOG_INFO("etcd", log::field("key", event.kv.key), log::field("modes", modes));
}

}  // namespace

Cluster::Cluster(rt::Runtime& runtime, ClusterOptions options)
    : options_(std::move(options)),
      errors_(runtime, options_.verbose),
      keys_(std::make_unique<meta::Keys>(kFsName)),
      etcd_(std::make_unique<SimKvServer>(runtime)),
      disk_(std::make_unique<SimDisk>(runtime, options_.device_bytes)),
      network_(std::make_unique<SimNetwork>()) {
  if (options_.etcd_quota > 0)
    etcd_->set_quota(options_.etcd_quota, [this] { fail("etcd has raised the alarm NOSPACE"); });
  if (options_.verbose)
    etcd_->set_observer([this](const meta::WatchEvent& event) { log_lock_change(*keys_, event); });
}

Cluster::~Cluster() = default;

ScenarioReport Cluster::run(const ClusterOptions& options,
                            const std::function<void(Cluster&)>& script) {
  rt::Runtime runtime({.simulated = true, .seed = options.seed, .stack_bytes = 256 * kKiB});
  const Time begin = runtime.now();
  rt::Group group(runtime, "scenario");
  Cluster cluster(runtime, options);
  group.spawn([&] {
    cluster.format();
    script(cluster);
    for (const auto& mount : cluster.mounts_)
      if (mount->running()) cluster.require(mount->unmount(), "unmount");
    cluster.check_image();
    runtime.stop();
  });
  group.spawn([&] {
    rt::sleep_for(std::chrono::hours(1));
    cluster.fail("the scenario did not end within a simulated hour");
  });
  runtime.run();
  group.kill();
  ScenarioReport report{.failure = cluster.failure_ + cluster.errors_.violations(),
                        .trace_hash = runtime.schedule_hash(),
                        .duration = runtime.now() - begin};
  for (const auto& mount : cluster.mounts_) report.operations += mount->operations();
  return report;
}

void Cluster::format() {
  meta::Super super = blank_super(options_.device_bytes, options_.arena_bytes);
  super.overwrite = options_.in_place ? meta::Overwrite::kInPlace : meta::Overwrite::kRedirect;
  super.incompatible_features = meta::kKnownFeatures;
  if (!etcd_->txn(mkfs_txn(super)).done()) fail("cannot format the filesystem");
}

SimDisk& Cluster::add_disk() {
  return *other_disks_.emplace_back(
      std::make_unique<SimDisk>(rt::Runtime::current(), options_.device_bytes));
}

Mount& Cluster::add_node(const std::string& name) {
  return *mounts_.emplace_back(std::make_unique<Mount>(*this, name));
}

Mount& Cluster::mount(const std::string& name) {
  Mount& node = add_node(name);
  require(node.start(), "start of " + name);
  return node;
}

void Cluster::fail(const std::string& text) {
  if (failure_.empty()) failure_ = text + "\n";
  rt::Runtime::current().stop();
  for (;;) rt::Runtime::current().park();  // until run() kills the fiber
}

void Cluster::require(int error, const std::string& what) {
  if (error != 0) fail(what + " failed with " + strerrorname_np(error));
}

void Cluster::check_image() {
  if (!failure_.empty()) return;
  check::Image image(*keys_);
  for (const meta::KeyValue& kv : etcd_->dump())
    if (kv.key.starts_with(keys_->prefix())) image.add(kv);
  image.revision = etcd_->revision();
  image.device_blocks = disk_->size_bytes() / kBlockBytes;
  for (const auto& finding : check::check_all(image))
    failure_ += "inconsistent image: " + to_string(finding) + "\n";
}

}  // namespace etcfs::sim
