// Finds out why gRPC cannot connect to etcd. gRPC reports most TLS failures as a closed socket, so
// this module repeats the handshake with OpenSSL, which names the cause. No request or password is
// sent.
#pragma once

#include <string>
#include <vector>

#include "base/units.h"
#include "input/endpoint.h"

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

}  // namespace etcfs::meta::etcd
