#include "peer/tls/tls_identity.h"

#include <openssl/ec.h>
#include <openssl/err.h>
#include <openssl/x509.h>

namespace etcfs::peer {
namespace {

constexpr long kCertificateBytesAtMost = 4096;

using Certificate = std::unique_ptr<X509, FreeWith<X509_free>>;

// Nobody reads the name or the dates, but a certificate without them cannot be parsed.
Certificate self_signed(EVP_PKEY* key) {
  Certificate certificate(X509_new());
  X509* const x = certificate.get();
  const std::unique_ptr<X509_NAME, FreeWith<X509_NAME_free>> name(X509_NAME_new());
  const auto* text = reinterpret_cast<const unsigned char*>("etcfs");
  const bool made =
      x && name && X509_NAME_add_entry_by_txt(name.get(), "CN", MBSTRING_ASC, text, -1, -1, 0) &&
      X509_set_subject_name(x, name.get()) && X509_set_issuer_name(x, name.get()) &&
      ASN1_INTEGER_set(X509_get_serialNumber(x), 1) && ASN1_TIME_set(X509_getm_notBefore(x), 0) &&
      ASN1_TIME_set(X509_getm_notAfter(x), 0) && X509_set_pubkey(x, key) &&
      X509_sign(x, key, EVP_sha256()) > 0;
  return made ? std::move(certificate) : nullptr;
}

}  // namespace

Result<TlsIdentity> TlsIdentity::generate() {
  const std::unique_ptr<EVP_PKEY, FreeWith<EVP_PKEY_free>> key(
      EVP_PKEY_Q_keygen(nullptr, nullptr, "EC", "P-256"));
  const Certificate certificate = key ? self_signed(key.get()) : nullptr;
  TlsIdentity identity;
  identity.key_ = key_fingerprint(certificate.get());
  identity.context_.reset(SSL_CTX_new(TLS_method()));
  SSL_CTX* const context = identity.context_.get();
  if (identity.key_.empty() || !context ||
      !SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION) ||
      !SSL_CTX_use_certificate(context, certificate.get()) ||
      !SSL_CTX_use_PrivateKey(context, key.get()))
    return tls_failure("cannot create a TLS key");
  SSL_CTX_set_verify(context, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, nullptr);
  // This replaces only the check of the chain. OpenSSL still verifies the handshake's signature.
  SSL_CTX_set_cert_verify_callback(
      context, [](X509_STORE_CTX*, void*) { return 1; }, nullptr);
  SSL_CTX_set_max_cert_list(context, kCertificateBytesAtMost);
  SSL_CTX_set_mode(context, SSL_MODE_NO_AUTO_CHAIN);
  SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
  SSL_CTX_set_num_tickets(context, 0);
  return identity;
}

Result<SslSession> TlsIdentity::new_session() const {
  SslSession session(SSL_new(context_.get()));
  if (session) SSL_set_bio(session.get(), BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
  if (!session || !SSL_get_rbio(session.get()) || !SSL_get_wbio(session.get()))
    return tls_failure("cannot create a TLS session");
  return session;
}

std::string key_fingerprint(const X509* certificate) {
  if (!certificate) return {};
  unsigned char* encoded = nullptr;
  const int size = i2d_X509_PUBKEY(X509_get_X509_PUBKEY(certificate), &encoded);
  unsigned char digest[EVP_MAX_MD_SIZE];
  unsigned digest_size = 0;
  const bool done =
      size > 0 && EVP_Digest(encoded, size, digest, &digest_size, EVP_sha256(), nullptr) == 1;
  OPENSSL_free(encoded);
  return done ? std::string(reinterpret_cast<const char*>(digest), digest_size) : std::string();
}

Err tls_failure(const std::string& subject) {
  const char* const reason = ERR_reason_error_string(ERR_peek_error());
  ERR_clear_error();
  return {Reason::kIo, subject + ": " + (reason ? reason : "unknown error")};
}

}  // namespace etcfs::peer
