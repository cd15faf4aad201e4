// Connections to etcd without gRPC. gRPC reports most TLS failures as a closed socket, so the
// diagnosis repeats the handshake with OpenSSL, which names the cause. No password is sent.
#pragma once

#include <openssl/x509.h>

#include <string>
#include <vector>

#include "base/units.h"
#include "input/endpoint.h"
#include "meta/etcd/etcd_kv.h"

namespace etcfs::meta::etcd {

struct PemFile {
  std::string path, text;  // both empty if the option was not given
};
struct TlsFiles {
  PemFile ca, cert, key;
};

struct Diagnosis {
  std::string cause;       // empty: nothing is wrong with TLS, as far as can be seen
  bool permanent = false;  // no endpoint can work with these settings
};

// Endpoint::tls says whether gRPC uses TLS there. Blocks the whole thread for up to `limit`, plus
// the time to resolve names. Silent endpoints take two seconds of it at most.
Diagnosis diagnose_tls(const std::vector<input::Endpoint>& endpoints, const TlsFiles& files,
                       Nanos limit);

std::optional<WallTime> expiry_of(const X509* certificate);  // nullopt for a null or damaged one

// Skips the servers that do not reply within their share of `limit`. Blocks the whole thread.
std::optional<CertificateExpiry> first_expiry(const std::vector<input::Endpoint>& servers,
                                              const TlsFiles& files, Nanos limit);

// Returns what arrives of the response within `limit`, with its header. Blocks the whole thread.
std::string http_get(const input::Endpoint& endpoint, const TlsFiles& files,
                     const std::string& path, Nanos limit);

}  // namespace etcfs::meta::etcd
