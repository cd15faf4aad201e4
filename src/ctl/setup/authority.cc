#include "ctl/setup/authority.h"

#include <openssl/ec.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <unistd.h>

#include <charconv>

#include "input/small_file.h"
#include "meta/etcd/tls_diagnosis.h"
#include "peer/tls/tls_identity.h"
#include "rt/rt.h"

namespace etcfs::ctl::setup {
namespace {

using peer::FreeWith;
using PemBuffer = std::unique_ptr<BIO, FreeWith<BIO_free>>;
using Certificate = std::unique_ptr<X509, FreeWith<X509_free>>;
using KeyPair = std::unique_ptr<EVP_PKEY, FreeWith<EVP_PKEY_free>>;
using Extensions = std::vector<std::pair<int, std::string>>;

constexpr int kAuthorityDays = 30 * 365;

struct Identity {
  Certificate certificate;
  KeyPair key;
};

Identity identity_in(const std::string& pem) {
  const auto reader = [&pem] {
    return PemBuffer(BIO_new_mem_buf(pem.data(), static_cast<int>(pem.size())));
  };
  const auto no_passphrase = [](char*, int, int, void*) { return -1; };
  return {Certificate(PEM_read_bio_X509(reader().get(), nullptr, no_passphrase, nullptr)),
          KeyPair(PEM_read_bio_PrivateKey(reader().get(), nullptr, no_passphrase, nullptr))};
}

Result<std::string> written_by(const std::function<int(BIO*)>& write) {
  const PemBuffer buffer(BIO_new(BIO_s_mem()));
  if (!buffer || write(buffer.get()) != 1) return peer::tls_failure("cannot encode a certificate");
  char* bytes = nullptr;
  const long size = BIO_get_mem_data(buffer.get(), &bytes);
  return std::string(bytes, static_cast<std::size_t>(size));
}

Result<std::string> pem_of(const Certificate& certificate) {
  return written_by([&](BIO* out) { return PEM_write_bio_X509(out, certificate.get()); });
}

Result<std::string> pem_of(const KeyPair& key) {
  return written_by([&](BIO* out) {
    return PEM_write_bio_PrivateKey(out, key.get(), nullptr, nullptr, 0, nullptr, nullptr);
  });
}

// All member certificates of a host have its id as their serial number. The cluster can therefore
// revoke them without knowing which ones the CA has issued.
std::uint64_t serial_of(const std::string& host_id) {
  std::uint64_t serial = 0;
  std::from_chars(host_id.data(), host_id.data() + host_id.size(), serial, 16);
  return serial;
}

struct Subject {
  std::string common_name;
  std::uint64_t serial = rt::Runtime::current().random();
};

// Without an issuer it signs itself. It is valid from yesterday, for hosts whose clock is behind.
Result<Identity> make_identity(const Subject& subject, int days, const Extensions& extensions,
                               const Identity* issuer) {
  Identity made{Certificate(X509_new()),
                KeyPair(EVP_PKEY_Q_keygen(nullptr, nullptr, "EC", "P-256"))};
  if (!issuer) issuer = &made;
  X509* const x = made.certificate.get();
  const std::unique_ptr<X509_NAME, FreeWith<X509_NAME_free>> name(X509_NAME_new());
  const auto* text = reinterpret_cast<const unsigned char*>(subject.common_name.c_str());
  bool done = x && made.key && name && X509_set_version(x, X509_VERSION_3) &&
              X509_NAME_add_entry_by_txt(name.get(), "CN", MBSTRING_ASC, text, -1, -1, 0) &&
              X509_set_subject_name(x, name.get()) &&
              X509_set_issuer_name(x, X509_get_subject_name(issuer->certificate.get())) &&
              ASN1_INTEGER_set_uint64(X509_get_serialNumber(x), subject.serial) &&
              X509_time_adj_ex(X509_getm_notBefore(x), -1, 0, nullptr) &&
              X509_time_adj_ex(X509_getm_notAfter(x), days, 0, nullptr) &&
              X509_set_pubkey(x, made.key.get());
  X509V3_CTX context{};
  X509V3_set_ctx(&context, issuer->certificate.get(), x, nullptr, nullptr, 0);
  for (const auto& [id, value] : extensions) {
    const std::unique_ptr<X509_EXTENSION, FreeWith<X509_EXTENSION_free>> extension(
        done ? X509V3_EXT_conf_nid(nullptr, &context, id, value.c_str()) : nullptr);
    done = extension && X509_add_ext(x, extension.get(), -1);
  }
  if (!done || X509_sign(x, issuer->key.get(), EVP_sha256()) <= 0)
    return peer::tls_failure("cannot create a certificate");
  return made;
}

Result<std::string> make_leaf(const Subject& subject, std::uint64_t days, Extensions extensions,
                              const Identity& issuer) {
  extensions.insert(extensions.end(), {{NID_basic_constraints, "critical,CA:FALSE"},
                                       {NID_key_usage, "critical,digitalSignature"},
                                       {NID_authority_key_identifier, "keyid"}});
  ETCFS_TRY(const Identity leaf,
            make_identity(subject, static_cast<int>(days), extensions, &issuer));
  ETCFS_TRY(const std::string certificate, pem_of(leaf.certificate));
  ETCFS_TRY(const std::string key, pem_of(leaf.key));
  return certificate + key;
}

}  // namespace

Result<Authority> Authority::generate() {
  const Extensions extensions{{NID_basic_constraints, "critical,CA:TRUE,pathlen:0"},
                              {NID_key_usage, "critical,keyCertSign"},
                              {NID_subject_key_identifier, "hash"}};
  ETCFS_TRY(const Identity own,
            make_identity({"etcfs-ca-" + new_id()}, kAuthorityDays, extensions, nullptr));
  Authority authority;
  ETCFS_TRY(authority.certificate_, pem_of(own.certificate));
  ETCFS_TRY(authority.key_, pem_of(own.key));
  return authority;
}

Result<Authority> Authority::load(const std::string& path) {
  ETCFS_TRY(const std::string text, input::read_small_file(path).context("--ca-key"));
  const Identity own = identity_in(text);
  if (!own.certificate || !own.key || X509_check_ca(own.certificate.get()) == 0 ||
      X509_check_private_key(own.certificate.get(), own.key.get()) != 1)
    return invalid("--ca-key: " + path +
                   " does not hold a CA's certificate and its unencrypted key in PEM");
  Authority authority;
  ETCFS_TRY(authority.certificate_, pem_of(own.certificate));
  ETCFS_TRY(authority.key_, pem_of(own.key));
  return authority;
}

Result<Authority> Authority::load_or_generate(const std::string& path) {
  return ::access(path.c_str(), F_OK) != 0 && errno == ENOENT ? generate() : load(path);
}

Result<void> Authority::save(const std::string& path) const {
  if (::access(path.c_str(), F_OK) != 0)
    return input::write_small_file(path, certificate_ + key_, 0600).context("--ca-key");
  ETCFS_TRY(const Authority present, load(path));
  if (present.certificate_ != certificate_) return invalid(path + " has another CA meanwhile");
  return {};
}

Result<Credentials> Authority::issue(const Host& host, std::uint64_t days) const {
  const Identity own = identity_in(certificate_ + key_);
  if (!own.certificate || !own.key) return peer::tls_failure("cannot read the CA");
  Credentials credentials{.ca = certificate_};
  ETCFS_TRY(credentials.member,
            make_leaf({std::string(kMemberCommonName), serial_of(host.id)}, days,
                      {{NID_ext_key_usage, "serverAuth,clientAuth"},
                       {NID_subject_alt_name, "IP:" + host.address}},
                      own));
  ETCFS_TRY(credentials.client,
            make_leaf({host.user()}, days, {{NID_ext_key_usage, "clientAuth"}}, own));
  return credentials;
}

Result<std::string> revocation_list(const std::vector<std::string>& host_ids) {
  const KeyPair key(EVP_PKEY_Q_keygen(nullptr, nullptr, "EC", "P-256"));
  const std::unique_ptr<X509_CRL, FreeWith<X509_CRL_free>> list(X509_CRL_new());
  const std::unique_ptr<ASN1_TIME, FreeWith<ASN1_TIME_free>> now(X509_gmtime_adj(nullptr, 0));
  const std::unique_ptr<ASN1_INTEGER, FreeWith<ASN1_INTEGER_free>> serial(ASN1_INTEGER_new());
  bool done = key && list && now && serial &&
              X509_CRL_set_version(list.get(), X509_CRL_VERSION_2) &&
              X509_CRL_set1_lastUpdate(list.get(), now.get());
  for (const std::string& id : host_ids) {
    X509_REVOKED* const entry = X509_REVOKED_new();
    done = done && entry && ASN1_INTEGER_set_uint64(serial.get(), serial_of(id)) &&
           X509_REVOKED_set_serialNumber(entry, serial.get()) &&
           X509_REVOKED_set_revocationDate(entry, now.get()) &&
           X509_CRL_add0_revoked(list.get(), entry);
    if (!done) X509_REVOKED_free(entry);
  }
  if (!done || X509_CRL_sign(list.get(), key.get(), EVP_sha256()) <= 0)
    return peer::tls_failure("cannot create a revocation list");
  return written_by([&](BIO* out) { return PEM_write_bio_X509_CRL(out, list.get()); });
}

Result<std::int64_t> expiry_of(const std::string& certificate) {
  const auto time = meta::etcd::expiry_of(identity_in(certificate).certificate.get());
  if (!time) return invalid("the certificate is damaged");
  return time->sec;
}

}  // namespace etcfs::ctl::setup
