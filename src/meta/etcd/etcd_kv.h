// The real Kv: etcd 3.4 to 3.6 over gRPC. The only folder that knows grpc and the generated
// messages.
//
// A call is serialised and sent on the runtime thread; one OS thread waits on the completion queue,
// unpacks replies and posts them. Endpoints are tried in turn: whoever fails is left for the next,
// and the watches follow. Whatever is not a definite refusal by etcd itself is reported as unknown
// (txn) or tried again with jitter until the deadline (everything else).
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"
#include "base/units.h"
#include "meta/kv.h"

namespace etcfs::meta {

struct EtcdOptions {
  std::vector<std::string> endpoints;        // "host:port", also with http:// or https:// before it
  std::string ca_file, cert_file, key_file;  // PEM; any of them, or https://, means TLS
  std::string user, password;                // empty user: no authentication
  Nanos attempt = 2s;                        // how long one try of a repeatable call may take
  std::string password_file;  // instead of `password`; read again when etcd rejects the login

  // Optional. The client follows etcd's member list and keeps it in this file, whose endpoints it
  // also uses at its start.
  std::string members_file;

  // Optional. Receives the cause, as a message for the user, when connect() or a login fails, and
  // an empty string when a later call succeeds. Until etcd first replies, failures to connect are
  // diagnosed too, which blocks the thread for up to 8 seconds. If the TLS settings cannot work,
  // the call then ends at once with kAccess. Endpoints of different clusters are fatal too.
  std::function<void(const std::string&)> explain;

  // Only endpoints of this cluster are used. With 0 the first replies decide, and the optional
  // callback receives the id.
  std::uint64_t cluster_id = 0;
  std::function<void(std::uint64_t)> on_cluster_id;
};

// Does not block and sends nothing yet: whether etcd answers is seen at the first call. Belongs to
// the current Runtime and must be destroyed on its thread, when no fiber is inside a call (killed
// ones are not). kInvalid: no endpoint, or one that is malformed; kNotFound: a file that cannot be
// read.
Result<std::unique_ptr<Kv>> connect(const EtcdOptions& options);

// How long before an expiry the commands warn. The alert EtcfsCertificateExpires has the same limit.
inline constexpr std::int64_t kRenewalSeconds = 31L * 24 * 3600;

struct CertificateExpiry {
  WallTime time;
  std::string certificate;  // which one, for a message
};
// Of the client's certificate, the members' and their CAs. Nullopt without TLS. Blocks the thread
// for up to `limit`, plus the time to resolve names.
std::optional<CertificateExpiry> first_expiry(const EtcdOptions& options, Nanos limit);

}  // namespace etcfs::meta
