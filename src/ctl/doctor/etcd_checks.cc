#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <sstream>

#include "ctl/doctor/checks.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/output.h"
#include "ctl/pacing/tool_kv.h"
#include "input/members_file.h"
#include "input/values.h"
#include "meta/etcd/etcd_kv.h"
#include "volume/replicas.h"

namespace etcfs::ctl::doctor {
namespace {

using enum Level;
constexpr int kSamples = 21;
constexpr Nanos kSlowCommit = 25ms;

// Runs `body` once etcd has replied.
Result<void> with_etcd(Common common, const std::function<void(const Context&)>& body) {
  if (common.fs_name.empty()) common.fs_name = "doctor";  // only read, to get a reply
  std::ostringstream said;
  const int status = run_session(common, said, said, [&](const Context& context) {
    const auto reply = context.kv.range({.key = context.keys.super()}, {}, context.deadline());
    // kAccess without a cause means a good login without rights, which check_rights() reports.
    if (!reply && (reply.error() != Reason::kAccess || !context.etcd_cause->empty()))
      return context.fail_etcd(reply.error());
    body(context);
    return 0;
  });
  if (status == 0) return {};
  std::string program, why;
  std::istringstream line(said.str());
  std::getline(line >> program >> std::ws, why);
  return Err(Reason::kUnavailable, why);
}

Check failed(std::string name, Reason reason) {
  return {std::move(name), kError, std::string(reason_text(reason)),
          "Check 'etcdctl endpoint health'."};
}

// An empty nested transaction changes nothing, but is written to the Raft log like any commit.
Check check_latency(const Context& context) {
  meta::Txn empty;
  empty.success.emplace_back(meta::TxnOp{std::make_shared<meta::Txn>()});
  std::vector<std::chrono::duration<double, std::milli>> times;
  for (int i = 0; i < kSamples; ++i) {
    const Time begin = rt::now();
    const meta::TxnOutcome outcome = context.kv.txn(empty, context.deadline());
    if (!outcome.done()) return failed("etcd-latency", outcome.reason);
    times.emplace_back(rt::now() - begin);
  }
  std::ranges::sort(times);
  const auto median = times[kSamples / 2], slowest = times.back();
  return verdict(
      "etcd-latency", median < kSlowCommit && slowest < context.common.ttl / 6, kWarning,
      fmt::format("{} commits: median {:.1f} ms, slowest {:.1f} ms", kSamples, median.count(),
                  slowest.count()),
      "Each fsync and lock transfer waits for a commit. Give etcd its own SSD near the nodes.");
}

// etcd checks the rights for both branches, and a transaction without compares never fails.
Check check_rights(const Context& context) {
  const std::string& prefix = context.keys.prefix();
  meta::Txn txn;
  txn.failure = {meta::RangeOp{prefix, meta::prefix_end(prefix)}, meta::DeleteOp{prefix + "!", {}},
                 meta::DeleteOp{prefix + "~", {}}};
  const meta::TxnOutcome outcome = context.kv.txn(txn, context.deadline());
  if (!outcome.done() && outcome.reason != Reason::kAccess)
    return failed("etcd-rights", outcome.reason);
  return verdict(
      "etcd-rights", outcome.done(), kError,
      fmt::format("this user may {}read and write {}", outcome.done() ? "" : "not ", prefix),
      "Run 'etcdctl role grant-permission ROLE --prefix=true readwrite " + prefix + "'.");
}

Check check_exposure(const Context& context) {
  const std::string open = find_open_endpoint(context);
  return verdict("etcd-exposure", open.empty(), kWarning,
                 open.empty()
                     ? "other hosts need a client certificate or a login, or cannot connect"
                     : "any host that reaches " + open + " can write to etcd",
                 "Such a host controls all files. Require client certificates, as docs/install.md "
                 "shows.");
}

Check check_compaction(const Context& context) {
  if (input::parse_switch(context.common.setting("external-compaction")).value_or(false))
    return {"etcd-compaction", kSkipped, "left to others by external-compaction"};
  const auto allowed = cluster::may_compact(context.kv, context.deadline());
  if (!allowed) return failed("etcd-compaction", allowed.error());
  return verdict("etcd-compaction", *allowed, kWarning,
                 *allowed ? "this user may compact"
                          : "this user may not compact, so heartbeats will fill the database",
                 "Give the user the role root, or start etcd with --auto-compaction-retention=5m "
                 "and mount with --external-compaction.");
}

// `real` is etcd's own quota.
Check check_quota(const cluster::EtcdCareOptions& options, const meta::Kv::Status& status,
                  std::uint64_t real) {
  const std::uint64_t quota = options.use_reported_quota ? real : options.quota_bytes;
  const bool reported =
      options.use_reported_quota && (status.quota_bytes > 0 || quota != options.quota_bytes);
  const auto used = static_cast<std::uint64_t>(status.db_used_bytes);
  const auto file = static_cast<std::uint64_t>(status.db_bytes);
  const std::string detail =
      fmt::format("{} in use, file {}, quota {} ({})", human_bytes(used), human_bytes(file),
                  human_bytes(quota), reported ? "reported by etcd" : "the option etcd-quota");
  if (real > quota && file >= quota / 10 * 7)
    return {"etcd-quota", used >= quota / 10 * 8 ? kError : kWarning, detail,
            fmt::format("etcd's own quota is {}. Remove or raise etcd-quota on each node.",
                        human_bytes(real))};
  if (used >= quota / 10 * 9)
    return {"etcd-quota", kError, detail,
            "Raise --quota-backend-bytes and etcd-quota first: deleting files needs room too."};
  if (used >= quota / 10 * 7)
    return {
        "etcd-quota", used >= quota / 10 * 8 ? kError : kWarning, detail,
        "New files fail from 80 %. Delete files, or raise --quota-backend-bytes and etcd-quota."};
  if (status.quota_bytes > 0 && quota > static_cast<std::uint64_t>(status.quota_bytes))
    return {"etcd-quota", kWarning, detail,
            "etcd reports a smaller quota. Check its --quota-backend-bytes."};
  return verdict("etcd-quota", file < quota / 10 * 9, kWarning, detail,
                 "Run 'etcdctl defrag' on one member at a time.");
}

void check_promotion(const Context& context, std::uint64_t used, std::uint64_t quota,
                     Checks& checks) {
  const volume::Catalog catalog(context.kv, context.keys, [deadline = context.deadline()] {
    return rt::now() < deadline ? Result<void>() : Reason::kTimeout;
  });
  const auto needed = volume::promotion_bytes(catalog);
  if (!needed)
    return checks.push_back({"replicas", kSkipped, std::string(reason_text(needed.error()))});
  if (*needed == 0) return;
  const std::uint64_t ceiling = quota / 10 * 8, room = ceiling - std::min(ceiling, used);
  checks.push_back(
      verdict("replicas", *needed <= room, kWarning,
              fmt::format("the promotion of all replicas needs {} in etcd, which has room for {}",
                          human_bytes(*needed), human_bytes(room)),
              "A promotion may fail. Raise --quota-backend-bytes and etcd-quota."));
}

void check_status(const Context& context, Checks& checks) {
  const auto status = cluster::database_status(context.kv, context.deadline());
  if (!status && status.error() == Reason::kAccess)
    return checks.push_back({"etcd-status", kWarning,
                             "this user may not read etcd's version, size and alarms",
                             "Nodes cannot see the database fill up. Give the user the role root, "
                             "or monitor etcd itself."});
  if (!status) return checks.push_back(failed("etcd-status", status.error()));
  checks.push_back(verdict(
      "etcd-version", !cluster::known_bad_server(status->version), kWarning, status->version,
      "This version can return stale reads. Use 3.4.42, 3.5.28, 3.6.9 or later."));
  const cluster::EtcdCareOptions options = etcd_care_options(context.common);
  const std::uint64_t real = cluster::effective_quota(
      context.kv, *status, {.quota_bytes = options.quota_bytes}, context.deadline());
  checks.push_back(check_quota(options, *status, real));
  check_promotion(context, static_cast<std::uint64_t>(status->db_used_bytes),
                  options.use_reported_quota ? real : options.quota_bytes, checks);
  if (status->revision == Revision{})
    return checks.push_back({"etcd-alarms", kSkipped, "this user may not read them"});
  checks.push_back(verdict("etcd-alarms", status->alarms.empty(), kError,
                           status->alarms.empty() ? "none" : input::join_list(status->alarms),
                           "For NOSPACE run '" + context.common.command("rescue") +
                               "'. For CORRUPT replace the damaged member."));
}

void check_members(Common common, const std::vector<std::string>& endpoints, Checks& checks) {
  common.timeout_s = std::min(common.timeout_s, 3.0);
  for (const std::string& endpoint : endpoints) {
    common.endpoints = {endpoint};
    const Result<void> reached = with_etcd(common, [](const Context&) {});
    checks.push_back(verdict("etcd-member", reached.has_value(), kWarning,
                             reached ? endpoint : reached.message(),
                             "Restart or replace this member before another one fails."));
  }
}

void check_certificates(const Common& common, Checks& checks) {
  const auto first = meta::first_expiry({.endpoints = common.endpoints,
                                         .ca_file = common.ca_file,
                                         .cert_file = common.cert_file,
                                         .key_file = common.key_file,
                                         .members_file = common.setting("members-file")},
                                        6s);
  if (!first) return;
  const std::int64_t left = first->time.sec - rt::Runtime().wall_now().sec;
  checks.push_back(verdict(
      "certificates", left > meta::kRenewalSeconds, left > 0 ? kWarning : kError,
      fmt::format("{} {} on {}", first->certificate, left > 0 ? "expires" : "has expired",
                  utc(first->time)),
      "Nodes cannot connect to etcd after that. Run 'etcfsctl cluster renew', or replace the files "
      "of an etcd that you run yourself."));
}

}  // namespace

void check_etcd(const Common& common, Checks& checks,
                const std::function<void(const Context&)>& connected) {
  if (common.endpoints.empty())
    return checks.push_back({"etcd", kSkipped, "give a mount point, --config or --etcd"});
  std::vector<std::string> endpoints;
  const Result<void> reached = with_etcd(common, [&](const Context& context) {
    endpoints = input::current_members(context.common.endpoints, common.setting("members-file"));
    checks.push_back({"etcd", kOk, input::join_list(endpoints)});
    checks.push_back(check_latency(context));
    check_status(context, checks);
    checks.push_back(check_compaction(context));
    checks.push_back(check_exposure(context));
    checks.push_back(common.fs_name.empty() ? Check{"etcd-rights", kSkipped, "give --fs"}
                                            : check_rights(context));
    if (checks.back().level != kOk) return;
    checks.push_back(check_extents(
        context, cluster::effective_quota(context.kv, {}, etcd_care_options(context.common),
                                          context.deadline())));
    connected(context);
  });
  if (!reached)
    checks.push_back(
        {"etcd", kError, reached.message(),
         "This host cannot use the filesystem until this works. Compare with another host."});
  if (endpoints.size() > 1) check_members(common, endpoints, checks);
  check_certificates(common, checks);
}

}  // namespace etcfs::ctl::doctor
