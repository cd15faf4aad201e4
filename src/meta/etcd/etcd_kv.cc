#include "meta/etcd/etcd_kv.h"

#include <absl/base/internal/sysinfo.h>
#include <absl/synchronization/mutex.h>
#include <grpc/support/log.h>

#include <algorithm>
#include <optional>
#include <utility>

#include "base/log.h"
#include "input/members_file.h"
#include "meta/etcd/connection.h"
#include "meta/etcd/keep_alive.h"
#include "meta/etcd/member_follower.h"
#include "meta/etcd/messages.h"
#include "meta/etcd/metrics_page.h"
#include "meta/etcd/watch_mux.h"
#include "rt/worker.h"

namespace etcfs::meta {
namespace {

using etcd::Connection;
using etcd::Endpoint;
using etcd::Verdict;
namespace pb = etcdserverpb;

bool only_reads(const Txn& txn) {
  const auto is_read = [](const KvOp& op) { return std::holds_alternative<RangeOp>(op); };
  return std::ranges::all_of(txn.success, is_read) && std::ranges::all_of(txn.failure, is_read);
}

class EtcdKv final : public Kv {
 public:
  EtcdKv(rt::Runtime& runtime, const EtcdOptions& options, etcd::Credentials credentials,
         std::vector<etcd::EndpointPtr> endpoints)
      : connection_(runtime, options, std::move(credentials), std::move(endpoints)),
        watches_(connection_) {
    connection_.on_endpoint_changed([this] { watches_.endpoint_changed(); });
    if (!options.members_file.empty()) follower_.emplace(connection_);
  }

  Result<RangeReply> range(const RangeOp& op, Revision at, Time deadline) override {
    for (;;) {
      const Revision seen = connection_.newest_revision();
      Result<RangeReply> reply = try_range(op, at, deadline);
      if (!reply || at.v != 0 || reply->revision >= seen) return reply;
      catch_up(reply->revision, deadline);
    }
  }

  Result<RangeReply> try_range(const RangeOp& op, Revision at, Time deadline) {
    RangeReply out;
    ETCFS_CHECK(connection_.retry(deadline, [&](Time until) {
      return connection_.attempt<pb::RangeRequest, pb::RangeResponse>(
          [](Endpoint& e, auto* context, const auto& request, auto* queue) {
            return e.kv->AsyncRange(context, request, queue);
          },
          [&](pb::RangeRequest* request) { etcd::to_proto(op, at, request); },
          +[](pb::RangeResponse& reply) { return etcd::from_proto(reply); }, until, out);
    }));
    return out;
  }

  TxnOutcome txn(const Txn& txn, Time deadline) override {
    if (txn.as_of.v == 0) return linearizable_txn(txn, deadline);
    TxnOutcome outcome = try_txn(txn, deadline);
    if (outcome.done() && outcome.reply.revision >= txn.as_of) return outcome;
    Txn newest = txn;  // the member that was asked is behind, or out of order
    newest.as_of = {};
    return linearizable_txn(newest, deadline);
  }

  TxnOutcome linearizable_txn(const Txn& txn, Time deadline) {
    for (;;) {
      const Revision seen = connection_.newest_revision();
      TxnOutcome outcome = try_txn(txn, deadline);
      if (!outcome.done() || outcome.reply.revision >= seen || !only_reads(txn)) return outcome;
      catch_up(outcome.reply.revision, deadline);
    }
  }

  // A read has returned an older revision than one seen before it was sent. Either the read was
  // stale (etcd issue 20418) or etcd was restored. A nested transaction tells which: it goes
  // through the Raft log even if it is empty, so its revision is never stale. After a restore,
  // callers must get the old state, from which they detect the loss.
  void catch_up(Revision read_at, Time deadline) {
    const Revision seen = connection_.newest_revision();
    ETCFS_LOG_WARN("etcd returned an old revision; repeating the read",
                   log::field("revision", read_at.v), log::field("seen", seen.v));
    Txn barrier;
    barrier.success.emplace_back(TxnOp{std::make_shared<Txn>()});
    const TxnOutcome outcome =
        try_txn(barrier, std::min<Time>(deadline, rt::now() + connection_.options().attempt));
    if (!outcome.done()) {
      rt::sleep_until(std::min<Time>(deadline, rt::now() + 100ms));
    } else if (outcome.reply.revision < seen) {
      connection_.rewind_revision(outcome.reply.revision);
    }
  }

  TxnOutcome try_txn(const Txn& txn, Time deadline) {
    TxnOutcome outcome;
    for (unsigned repeats = 0;; ++repeats) {
      if (auto ready = connection_.log_in(deadline); !ready) {
        if (ready.error() == Reason::kAccess) outcome.kind = TxnOutcome::Kind::kRefused;
        outcome.reason = ready.error();
        return outcome;
      }
      std::string token = connection_.token();
      grpc::Status status = connection_.attempt<pb::TxnRequest, pb::TxnResponse>(
          [](Endpoint& e, auto* context, const auto& request, auto* queue) {
            return e.kv->AsyncTxn(context, request, queue);
          },
          [&](pb::TxnRequest* request) { etcd::to_proto(txn, request); },
          +[](pb::TxnResponse& reply) { return etcd::from_proto(reply); }, deadline, outcome.reply);
      if (status.ok()) {
        outcome.kind = TxnOutcome::Kind::kDone;
        return outcome;
      }
      Verdict verdict = connection_.judge_call(status, token);
      outcome.reason = verdict.reason;
      if (verdict.kind == Verdict::Kind::kUnknown || verdict.reason == Reason::kMetadataFull)
        return outcome;
      outcome.kind = TxnOutcome::Kind::kRefused;
      if (verdict.kind == Verdict::Kind::kRefused) return outcome;
      connection_.drop_token(token);
      if (!connection_.may_repeat(repeats)) return outcome;
      outcome.kind = TxnOutcome::Kind::kUnknown;  // until the next try has said more
    }
  }

  Result<std::int64_t> lease_grant(std::chrono::seconds ttl, Time deadline) override {
    std::int64_t id = 0;
    ETCFS_CHECK(connection_.retry(deadline, [&](Time until) {
      return connection_.attempt<pb::LeaseGrantRequest, pb::LeaseGrantResponse>(
          [](Endpoint& e, auto* context, const auto& request, auto* queue) {
            return e.lease->AsyncLeaseGrant(context, request, queue);
          },
          [&](pb::LeaseGrantRequest* request) { request->set_ttl(ttl.count()); },
          +[](pb::LeaseGrantResponse& reply) { return reply.id(); }, until, id);
    }));
    return id;
  }

  Result<void> lease_keepalive(std::int64_t lease, Time deadline) override {
    std::int64_t ttl = 0;
    ETCFS_CHECK(connection_.retry(
        deadline, [&](Time until) { return etcd::keep_alive(connection_, lease, until, ttl); }));
    if (ttl <= 0) return Reason::kNotFound;
    return {};
  }

  Result<void> lease_revoke(std::int64_t lease, Time deadline) override {
    bool done = false;
    return connection_.retry(deadline, [&](Time until) {
      return connection_.attempt<pb::LeaseRevokeRequest, pb::LeaseRevokeResponse>(
          [](Endpoint& e, auto* context, const auto& request, auto* queue) {
            return e.lease->AsyncLeaseRevoke(context, request, queue);
          },
          [&](pb::LeaseRevokeRequest* request) { request->set_id(lease); },
          +[](pb::LeaseRevokeResponse&) { return true; }, until, done);
    });
  }

  Result<std::unique_ptr<Watch>> watch(std::string key, std::string end, Revision from,
                                       std::function<void(const WatchBatch&)> on_batch,
                                       std::function<void()> on_lost, Time deadline) override {
    return watches_.open(std::move(key), std::move(end), from, std::move(on_batch),
                         std::move(on_lost), deadline);
  }

  Result<void> compact(Revision revision, Time deadline) override {
    bool done = false;
    auto result = connection_.retry(deadline, [&](Time until) {
      return connection_.attempt<pb::CompactionRequest, pb::CompactionResponse>(
          [](Endpoint& e, auto* context, const auto& request, auto* queue) {
            return e.kv->AsyncCompact(context, request, queue);
          },
          [&](pb::CompactionRequest* request) { request->set_revision(revision.v); },
          +[](pb::CompactionResponse&) { return true; }, until, done);
    });
    if (!result && result.error() == Reason::kCompacted) return {};
    return result;
  }

  Result<Status> status(Time deadline) override {
    Status out;
    ETCFS_CHECK(connection_.retry(deadline, [&](Time until) {
      return connection_.attempt<pb::StatusRequest, pb::StatusResponse>(
          [](Endpoint& e, auto* context, const auto& request, auto* queue) {
            return e.maintenance->AsyncStatus(context, request, queue);
          },
          [](pb::StatusRequest*) {}, &EtcdKv::unpack_status, until, out);
    }));
    return out;
  }

  Result<Status> status_from_metrics(Time deadline) override {
    return metrics_.read(connection_.endpoint(connection_.current()).server,
                         connection_.tls_files(), deadline);
  }

 private:
  static Status unpack_status(pb::StatusResponse& reply) {
    Status out;
    out.version = reply.version();
    out.db_bytes = reply.dbsize();
    out.db_used_bytes = reply.dbsizeinuse();
    out.quota_bytes = reply.dbsizequota();
    out.member = reply.header().member_id();
    out.revision = Revision{reply.header().revision()};
    for (const std::string& error : reply.errors()) {
      bool known = false;
      for (const char* alarm : {"NOSPACE", "CORRUPT"})
        if (error.find(std::string("alarm:") + alarm) != std::string::npos) {
          known = true;
          if (std::find(out.alarms.begin(), out.alarms.end(), alarm) == out.alarms.end())
            out.alarms.push_back(alarm);  // one per member otherwise
        }
      if (!known) out.alarms.push_back(error);
    }
    return out;
  }

  Connection connection_;
  etcd::WatchMux watches_;
  etcd::MetricsPage metrics_;
  std::optional<etcd::MemberFollower> follower_;
};

// --- connect ---

// gRPC's own lines are for its developers; what matters of them comes back in a status.
void log_of_grpc(gpr_log_func_args* line) {
  ETCFS_LOG_DEBUG("grpc", log::field("says", line->message));
}

}  // namespace

Result<std::unique_ptr<Kv>> connect(const EtcdOptions& options) {
  gpr_set_log_function(&log_of_grpc);
  // Debian builds abseil with the detector on, for each mutex that gRPC locks: a tenth of a call's
  // CPU.
  absl::SetMutexDeadlockDetectionMode(absl::OnDeadlockCycle::kIgnore);
  const auto refuse = [&](Reason reason, const std::string& cause) {
    if (options.explain) {
      options.explain(cause);
    } else {
      ETCFS_LOG_WARN("cannot connect to etcd", log::field("why", cause));
    }
    return reason;
  };
  const auto credentials = rt::offload([options] {
    // The first thread that waits for one of gRPC's mutexes would read these from /sys, and sleep
    // to measure the frequency.
    (void)absl::base_internal::NumCPUs();
    (void)absl::base_internal::NominalCPUFrequency();
    return etcd::Credentials::load(options);
  });
  if (!credentials) return refuse(Reason::kNotFound, credentials.message());
  std::vector<etcd::EndpointPtr> endpoints;
  const auto known = [options] {
    return input::with_known_members(options.endpoints, options.members_file);
  };
  for (const std::string& text :
       options.members_file.empty() ? options.endpoints : rt::offload(known)) {
    const auto server = input::parse_endpoint(text);
    if (!server) return refuse(Reason::kInvalid, server.message());
    endpoints.push_back(etcd::make_endpoint(text, *server, *credentials));
  }
  if (endpoints.empty()) return Reason::kInvalid;
  return std::unique_ptr<Kv>(std::make_unique<EtcdKv>(rt::Runtime::current(), options, *credentials,
                                                      std::move(endpoints)));
}

std::optional<CertificateExpiry> first_expiry(const EtcdOptions& options, Nanos limit) {
  const auto credentials = etcd::Credentials::load(
      {.ca_file = options.ca_file, .cert_file = options.cert_file, .key_file = options.key_file});
  if (!credentials) return std::nullopt;
  std::vector<input::Endpoint> servers;
  for (const std::string& text : input::current_members(options.endpoints, options.members_file))
    if (const auto server = input::parse_endpoint(text);
        server && (server->tls || credentials->has_tls_files()))
      servers.push_back(*server);
  return etcd::first_expiry(servers, credentials->tls_files(), limit);
}

}  // namespace etcfs::meta
