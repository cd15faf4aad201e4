// TlsIdentity: a new key pair, and the TLS 1.3 settings that go with it. The private key exists
// only in this process's memory.
//
// Both ends present a self-signed certificate. Only its public key matters: TLS proves that the
// other end has the private key, and the channel compares the fingerprint with the one in etcd.
#pragma once

#include <openssl/ssl.h>

#include <memory>
#include <string>

#include "base/result.h"

namespace etcfs::peer {

template <auto kFree>
struct FreeWith {
  template <class T>
  void operator()(T* object) const {
    kFree(object);
  }
};
using SslSession = std::unique_ptr<SSL, FreeWith<SSL_free>>;

class TlsIdentity {
 public:
  static Result<TlsIdentity> generate();

  const std::string& key() const { return key_; }  // its fingerprint
  // A session on memory buffers, which may outlive this object.
  Result<SslSession> new_session() const;

 private:
  std::unique_ptr<SSL_CTX, FreeWith<SSL_CTX_free>> context_;
  std::string key_;
};

// SHA-256 of the certificate's SubjectPublicKeyInfo, which includes the algorithm and its
// parameters. Empty if there is none.
std::string key_fingerprint(const X509* certificate);

// Takes the reason from this thread's OpenSSL error queue, and clears that.
Err tls_failure(const std::string& subject);

}  // namespace etcfs::peer
