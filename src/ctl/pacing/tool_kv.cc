#include "ctl/pacing/tool_kv.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "ctl/progress/waiting.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace {

// Two cycles with the advised retention of five minutes.
constexpr Nanos kCompactionPatience = std::chrono::minutes(25);

bool only_deletes(const meta::Txn& txn) {
  return std::ranges::all_of(
      txn.success, [](const meta::KvOp& op) { return std::holds_alternative<meta::DeleteOp>(op); });
}

}  // namespace

cluster::EtcdCareOptions etcd_care_options(const Common& common) {
  cluster::EtcdCareOptions options;
  const std::uint64_t standard = options.quota_bytes;
  options.quota_bytes = input::parse_size(common.setting("etcd-quota")).value_or(standard);
  options.use_reported_quota = options.quota_bytes == standard;
  options.external_compaction =
      input::parse_switch(common.setting("external-compaction")).value_or(false);
  return options;
}

// A repair must also work in a database that was this full before.
bool ToolKv::has_filled_etcd() const {
  const meta::DatabaseSize& size = care_.budget().size();
  const std::uint64_t quota = size.last().quota_bytes, initial = size.initial_bytes();
  return initial < quota && size.live_bytes() >= std::max(size.part(meta::kReserveFill),
                                                          initial + (quota - initial) / 4);
}

Result<void> ToolKv::wait_for_room(const meta::Txn& txn, std::uint64_t bytes, Time deadline) {
  meta::Budget& budget = care_.budget();
  std::optional<Waiting> waiting;
  for (const Time since = rt::now();; budget.wait_for_change(since)) {
    const meta::SizeSample& last = budget.size().last();
    if (last.alarm) return {};  // etcd itself refuses all but deletions
    if (has_filled_etcd() && !only_deletes(txn)) return Reason::kMetadataFull;
    if (budget.admits(meta::Work::kDeletion) && budget.admits_transaction(bytes)) return {};
    if (!std::exchange(measuring_, true)) care_.start();
    if (rt::now() >= deadline && !care_.reachable()) return Reason::kTimeout;
    if (rt::now() >= since + kCompactionPatience) return Reason::kMetadataFull;
    if (!waiting && rt::now() >= since + 1s) waiting.emplace("etcd to compact its history");
  }
}

}  // namespace etcfs::ctl
