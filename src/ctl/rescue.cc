// rescue: room in an etcd under the alarm NOSPACE, which refuses every transaction that could put.
// Compaction drops old versions, and the ballast that the nodes have laid by (cluster/etcd_care.h)
// is deleted. Neither touches anything that a file or a node needs, so it may run while nodes are
// mounted, and when there is no alarm.
#include <spdlog/fmt/fmt.h>

#include "ctl/commands.h"
#include "meta/schema/sharing.h"
#include "ctl/output.h"
#include "ctl/pacing/tool_kv.h"
#include "ctl/progress/waiting.h"
#include "input/advice.h"

namespace etcfs::ctl {
namespace {

constexpr Nanos kRescuePollInterval = 500ms, kPatience = 15s;
constexpr int kSameLooks = 3;

// Compaction goes on for a while after it was accepted: until the size in use stays.
Result<meta::Kv::Status> settled(const Context& context) {
  ETCFS_TRY(meta::Kv::Status last, cluster::database_status(context.kv, context.deadline()));
  const Waiting waiting("etcd to finish the compaction");
  const Time until = rt::now() + kPatience;
  for (int same = 0; same < kSameLooks && rt::now() < until;) {
    rt::sleep_for(kRescuePollInterval);
    ETCFS_TRY(meta::Kv::Status now, cluster::database_status(context.kv, context.deadline()));
    same = now.db_used_bytes >= last.db_used_bytes ? same + 1 : 0;
    last = std::move(now);
  }
  return last;
}

// With authentication, only etcd's root may defragment and disarm.
std::string etcdctl_command(const Common& common) {
  return "etcdctl" + input::option_text("--endpoints", input::join_list(common.endpoints)) +
         input::option_text("--cacert", common.ca_file) +
         (common.cert_file.empty() ? "" : " --cert ROOT_CERT --key ROOT_KEY") +
         (common.user.empty() ? "" : " --user root");
}

// Nodes of release 0.3 and earlier send all their uncommitted changes at once, and go on writing.
std::string quota_advice(const Context& context, const meta::Kv::Status& status) {
  const std::uint64_t quota = cluster::effective_quota(
      context.kv, status, etcd_care_options(context.common), context.deadline());
  const std::uint64_t larger = std::max(2 * static_cast<std::uint64_t>(status.db_bytes), quota + kGiB);
  return fmt::format(
      "If more than {} are in use after defrag, or the alarm returns, raise the quota before you "
      "delete anything: stop the programs that write, restart each member with "
      "--quota-backend-bytes={}, and disarm the alarm",
      human_bytes(quota / 10 * 9), larger);
}

}  // namespace

int rescue(const Context& context) {
  const auto before = cluster::database_status(context.kv, context.deadline());
  const bool sizeless = !before && before.error() == Reason::kAccess;  // for want of the role root
  if (!before && !sizeless) return context.fail_etcd(before.error());
  meta::Txn txn;
  txn.success.emplace_back(
      meta::DeleteOp{context.keys.all("ballast"), meta::use_prefix(context.keys)});
  const meta::TxnOutcome deleted = context.kv.txn(txn, context.deadline());
  if (!deleted.done()) return context.fail_etcd(deleted.reason);
  if (auto r = context.kv.compact(deleted.reply.revision, context.deadline()); !r) {
    if (r.error() != Reason::kAccess) return context.fail_etcd(r.error());
    return context.fail(fmt::format(
        "the reserve is deleted, but etcd does not let this user compact. As etcd's root, run "
        "'etcdctl compact --physical {}', 'etcdctl defrag --cluster' and 'etcdctl alarm disarm'. {}",
        deleted.reply.revision.v, quota_advice(context, before.value_or({}))));
  }
  if (sizeless) {
    context.err << "etcfsctl: done, but etcd does not tell this user the size of its database\n";
    return 0;
  }
  const auto after = settled(context);
  if (!after) return context.fail_etcd(after.error());
  const auto bytes = [](std::int64_t n) { return static_cast<std::uint64_t>(n); };
  if (context.common.json) {
    Json json;
    context.out << json.begin_object()
                       .field("db_bytes", bytes(after->db_bytes))
                       .field("db_used_bytes_before", bytes(before->db_used_bytes))
                       .field("db_used_bytes", bytes(after->db_used_bytes))
                       .end()
                       .text();
    return 0;
  }
  context.out
      << fmt::format("in use: {} before, at most {} now, of {} on etcd's disk\n",
                     human_bytes(bytes(before->db_used_bytes)),
                     human_bytes(bytes(after->db_used_bytes)), human_bytes(bytes(after->db_bytes)))
      << "etcd counts some freed pages as in use until it commits again or is defragmented.\n";
  if (after->alarms.empty() && after->revision != Revision{}) {  // /metrics has neither
    context.out << "etcd has no alarm.\n";
    return 0;
  }
  const std::string etcdctl = etcdctl_command(context.common);
  context.out << "The nodes resume once etcd is defragmented and the alarm is cleared:\n"
              << fmt::format("  {} defrag --cluster\n", etcdctl)
              << fmt::format("  {} alarm disarm\n", etcdctl)
              << quota_advice(context, *after) << ".\nThen delete files.\n";
  return 0;
}

}  // namespace etcfs::ctl
