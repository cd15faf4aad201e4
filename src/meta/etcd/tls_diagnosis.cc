#include "meta/etcd/tls_diagnosis.h"

#include <netdb.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <memory>
#include <string_view>

namespace etcfs::meta::etcd {
namespace {

using Clock = std::chrono::steady_clock;

template <auto Free>
struct Deleter {
  void operator()(auto* object) const { Free(object); }
};
using Bio = std::unique_ptr<BIO, Deleter<BIO_free>>;
using Certificate = std::unique_ptr<X509, Deleter<X509_free>>;
using Context = std::unique_ptr<SSL_CTX, Deleter<SSL_CTX_free>>;
using Session = std::unique_ptr<SSL, Deleter<SSL_free>>;
using Key = std::unique_ptr<EVP_PKEY, Deleter<EVP_PKEY_free>>;

// --- The local files

int no_passphrase(char* /*buffer*/, int /*size*/, int /*writing*/, void* /*user*/) { return -1; }

Bio reader(const PemFile& file) {
  return Bio(BIO_new_mem_buf(file.text.data(), static_cast<int>(file.text.size())));
}

std::vector<Certificate> certificates_in(const PemFile& file) {
  std::vector<Certificate> found;
  const Bio bio = reader(file);
  while (X509* next = PEM_read_bio_X509_AUX(bio.get(), nullptr, no_passphrase, nullptr))
    found.emplace_back(next);
  return found;
}

Key key_in(const PemFile& file) {
  return Key(PEM_read_bio_PrivateKey(reader(file).get(), nullptr, no_passphrase, nullptr));
}

// Both load what they can and return what is wrong, or an empty string.

std::string load_authorities(SSL_CTX* context, const PemFile& ca) {
  if (ca.path.empty()) {
    SSL_CTX_set_default_verify_paths(context);
    return {};
  }
  const auto authorities = certificates_in(ca);
  for (const Certificate& authority : authorities)
    X509_STORE_add_cert(SSL_CTX_get_cert_store(context), authority.get());
  return authorities.empty() ? "--ca " + ca.path + " holds no PEM certificate" : "";
}

std::string load_identity(SSL_CTX* context, const TlsFiles& files) {
  if (files.cert.path.empty()) return files.key.path.empty() ? "" : "--key is given without --cert";
  if (files.key.path.empty()) return "--cert is given without --key";
  const std::string cert_name = "--cert " + files.cert.path;
  const std::string key_name = "--key " + files.key.path;
  const auto chain = certificates_in(files.cert);
  const Key key = key_in(files.key);
  if (chain.empty() && key_in(files.cert) && !certificates_in(files.key).empty())
    return cert_name + " holds a private key and " + key_name + " a certificate: they are swapped";
  if (chain.empty()) return cert_name + " holds no PEM certificate";
  if (!key && files.key.text.find("ENCRYPTED") != std::string::npos)
    return key_name + " is encrypted; store it without a passphrase";
  if (!key) return key_name + " holds no PEM private key";
  X509* const leaf = chain[0].get();
  if (X509_check_private_key(leaf, key.get()) != 1)
    return key_name + " does not match the certificate in " + cert_name;
  if (SSL_CTX_use_certificate(context, leaf) != 1 ||
      SSL_CTX_use_PrivateKey(context, key.get()) != 1)
    return "the key or signature of the certificate in " + cert_name + " is too weak";
  for (std::size_t i = 1; i < chain.size(); ++i) SSL_CTX_add1_chain_cert(context, chain[i].get());
  if (X509_cmp_current_time(X509_get0_notAfter(leaf)) < 0)
    return "the certificate in " + cert_name + " has expired";
  if (X509_cmp_current_time(X509_get0_notBefore(leaf)) > 0)
    return "the certificate in " + cert_name + " is not yet valid; check this host's clock";
  return {};
}

// --- The server

// A TCP connection whose calls all end at one deadline.
class Socket {
 public:
  Socket(const input::Endpoint& endpoint, Clock::time_point deadline) : deadline_(deadline) {
    const addrinfo hints{.ai_socktype = SOCK_STREAM};
    addrinfo* addresses = nullptr;
    const std::string port = std::to_string(endpoint.port);
    if (::getaddrinfo(endpoint.host.c_str(), port.c_str(), &hints, &addresses) != 0) return;
    for (const addrinfo* a = addresses; a != nullptr && fd_ < 0; a = a->ai_next) connect(*a);
    ::freeaddrinfo(addresses);
  }
  ~Socket() {
    if (fd_ >= 0) ::close(fd_);
  }
  Socket(const Socket&) = delete;
  Socket& operator=(const Socket&) = delete;

  // Sends a few bytes and returns what arrives next; empty on any failure.
  std::string exchange(std::string_view bytes) const {
    if (fd_ < 0) return {};
    (void)::send(fd_, bytes.data(), bytes.size(), MSG_NOSIGNAL);
    std::array<char, 4096> buffer{};
    const ssize_t got = wait(POLLIN) != 0 ? ::recv(fd_, buffer.data(), buffer.size(), 0) : 0;
    return {buffer.data(), got > 0 ? static_cast<std::size_t>(got) : 0};
  }

 private:
  void connect(const addrinfo& address) {
    fd_ = ::socket(address.ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd_ < 0) return;
    (void)::connect(fd_, address.ai_addr, address.ai_addrlen);
    if (wait(POLLOUT) == POLLOUT) return;
    ::close(fd_);
    fd_ = -1;
  }
  int wait(short event) const {
    const auto left = static_cast<int>((deadline_ - Clock::now()) / 1ms) + 1;
    pollfd ready{fd_, event, 0};
    return left > 0 && ::poll(&ready, 1, left) > 0 ? ready.revents : 0;
  }

  int fd_ = -1;
  Clock::time_point deadline_;
};

// What an HTTP/2 client sends first. A server replies with a SETTINGS frame.
constexpr std::string_view kPreface{"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0", 33};

bool speaks_plain_http2(const input::Endpoint& endpoint, Clock::time_point deadline) {
  const std::string reply = Socket(endpoint, deadline).exchange(kPreface);
  return reply.size() > 3 && reply[0] == 0 && reply[3] == 4;
}

struct Handshake {
  bool accepted = false;           // the server sent data afterwards
  bool wants_certificate = false;  // from the client
  std::string untrusted;           // why the server's certificate is not trusted
  std::string alert;               // why the server ended the connection
};

// Repeats an OpenSSL call, and carries its bytes, until it has succeeded or failed.
bool complete(SSL* ssl, const Socket& socket, auto call) {
  for (int result = call(); result <= 0; result = call()) {
    if (SSL_get_error(ssl, result) != SSL_ERROR_WANT_READ) return false;
    std::string out(BIO_ctrl_pending(SSL_get_wbio(ssl)), '\0');
    BIO_read(SSL_get_wbio(ssl), out.data(), static_cast<int>(out.size()));
    const std::string in = socket.exchange(out);
    if (in.empty()) return false;
    BIO_write(SSL_get_rbio(ssl), in.data(), static_cast<int>(in.size()));
  }
  return true;
}

int note_certificate_request(SSL* /*ssl*/, void* handshake) {
  static_cast<Handshake*>(handshake)->wants_certificate = true;
  return 1;
}

// It verifies the server's certificate and name.
Session new_session(SSL_CTX* context, const input::Endpoint& endpoint) {
  Session session(SSL_new(context));
  SSL* const ssl = session.get();
  if (ssl == nullptr) return session;
  SSL_set_bio(ssl, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
  SSL_set_verify(ssl, SSL_VERIFY_PEER, nullptr);
  if (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), endpoint.host.c_str()) != 1) {
    SSL_set1_host(ssl, endpoint.host.c_str());
    SSL_set_tlsext_host_name(ssl, endpoint.host.c_str());
  }
  return session;
}

Handshake shake_hands(SSL_CTX* context, const input::Endpoint& endpoint,
                      Clock::time_point deadline) {
  constexpr std::array<unsigned char, 3> kProtocols{2, 'h', '2'};
  Handshake result;
  const Session owner = new_session(context, endpoint);
  SSL* const ssl = owner.get();
  if (ssl == nullptr) return result;
  SSL_set_alpn_protos(ssl, kProtocols.data(), kProtocols.size());
  SSL_set_cert_cb(ssl, note_certificate_request, &result);
  ERR_clear_error();
  const Socket socket(endpoint, deadline);
  // In TLS 1.3 the server rejects a client's certificate only after the handshake.
  char byte = 0;
  result.accepted = complete(ssl, socket, [&] { return SSL_connect(ssl); }) &&
                    SSL_write(ssl, kPreface.data(), kPreface.size()) > 0 &&
                    complete(ssl, socket, [&] { return SSL_read(ssl, &byte, 1); });
  if (const auto verified = SSL_get_verify_result(ssl); verified != X509_V_OK)
    result.untrusted = X509_verify_cert_error_string(verified);
  const auto error = ERR_peek_last_error();
  const int alert = ERR_GET_REASON(error) - SSL_AD_REASON_OFFSET;
  if (ERR_GET_LIB(error) == ERR_LIB_SSL && alert > 0 && alert <= UINT8_MAX)
    result.alert = SSL_alert_desc_string_long(alert);
  ERR_clear_error();
  return result;
}

std::string explain(const Handshake& handshake, bool tls, const TlsFiles& files) {
  if (!handshake.accepted && handshake.untrusted.empty() && handshake.alert.empty()) return {};
  if (!tls) return "the server requires TLS: give --ca, or write the endpoint with https://";
  if (handshake.accepted) return {};
  if (!handshake.untrusted.empty())
    return "the server's TLS certificate fails verification against " +
           (files.ca.path.empty() ? "the system's CAs (no --ca is given)"
                                  : "--ca " + files.ca.path) +
           ": " + handshake.untrusted;
  if (!handshake.wants_certificate) return "the server ends the TLS handshake: " + handshake.alert;
  if (files.cert.path.empty())
    return "the server requires a TLS client certificate: give --cert and --key";
  return "the server rejects the TLS client certificate " + files.cert.path + " (" +
         handshake.alert + "): is it signed by a CA that etcd trusts, for client use?";
}

}  // namespace

Diagnosis diagnose_tls(const std::vector<input::Endpoint>& endpoints, const TlsFiles& files,
                       Nanos limit) {
  const Context context(SSL_CTX_new(TLS_client_method()));
  if (!context) return {};
  std::string local = load_authorities(context.get(), files.ca);
  if (local.empty()) local = load_identity(context.get(), files);
  ERR_clear_error();
  if (!local.empty()) return {local, true};
  Diagnosis diagnosis{.permanent = true};
  for (const input::Endpoint& endpoint : endpoints) {
    const Nanos share = limit / static_cast<int>(endpoints.size());
    const Nanos step = std::min<Nanos>(limit / 2, 1s) / static_cast<int>(endpoints.size());
    const auto begun = Clock::now();
    std::string cause;
    if (!speaks_plain_http2(endpoint, begun + step)) {
      // A server that has reacted is alive, and a loaded host needs seconds for a handshake.
      const bool reacted = Clock::now() < begun + step;
      const auto deadline = reacted ? begun + share : Clock::now() + step;
      cause = explain(shake_hands(context.get(), endpoint, deadline), endpoint.tls, files);
    } else if (endpoint.tls &&
               !shake_hands(context.get(), endpoint, Clock::now() + step).accepted) {
      cause = "the server does not use TLS: leave out https://, --ca, --cert and --key";
    }
    if (cause.empty()) {
      diagnosis.permanent = false;
    } else {
      diagnosis.cause = endpoints.size() > 1 ? endpoint.authority() + ": " + cause : cause;
    }
  }
  return diagnosis;
}

std::optional<WallTime> expiry_of(const X509* certificate) {
  std::tm calendar{};
  if (!certificate || ASN1_TIME_to_tm(X509_get0_notAfter(certificate), &calendar) != 1) return {};
  return WallTime{::timegm(&calendar)};
}

std::optional<CertificateExpiry> first_expiry(const std::vector<input::Endpoint>& servers,
                                              const TlsFiles& files, Nanos limit) {
  std::optional<CertificateExpiry> first;
  const auto note = [&first](const X509* certificate, std::string name) {
    if (const auto time = expiry_of(certificate); time && (!first || *time < first->time))
      first = {*time, std::move(name)};
  };
  for (const Certificate& own : certificates_in(files.cert))
    note(own.get(), "the certificate in " + files.cert.path);
  const Context context(SSL_CTX_new(TLS_client_method()));
  if (!context) return first;
  load_authorities(context.get(), files.ca);
  load_identity(context.get(), files);
  for (const input::Endpoint& server : servers) {
    const Session session = new_session(context.get(), server);
    SSL* const ssl = session.get();
    if (ssl == nullptr) continue;
    SSL_set_verify(ssl, SSL_VERIFY_NONE, nullptr);  // an expired certificate must be seen too
    const Socket socket(server, Clock::now() + limit / static_cast<int>(servers.size()));
    // The server logs an error unless it gets the client's last message of the handshake.
    if (char byte = 0;
        complete(ssl, socket, [&] { return SSL_connect(ssl); }) && SSL_shutdown(ssl) >= 0)
      complete(ssl, socket, [&] { return SSL_read(ssl, &byte, 1); });
    const STACK_OF(X509)* const chain = SSL_get0_verified_chain(ssl);
    for (int i = 0; i < sk_X509_num(chain); ++i)
      note(sk_X509_value(chain, i),
           (i == 0 ? "the certificate of " : "a CA certificate of ") + server.authority());
  }
  ERR_clear_error();
  return first;
}

// With HTTP/1.0 the body is not chunked, and ends with the connection.
std::string http_get(const input::Endpoint& endpoint, const TlsFiles& files,
                     const std::string& path, Nanos limit) {
  constexpr std::size_t kMaxResponseBytes = 8 * kMiB;
  const std::string request =
      "GET " + path + " HTTP/1.0\r\nHost: " + endpoint.authority() + "\r\n\r\n";
  const Socket socket(endpoint, Clock::now() + limit);
  std::string response;
  if (!endpoint.tls) {
    for (std::string part = socket.exchange(request);
         !part.empty() && response.size() < kMaxResponseBytes; part = socket.exchange({}))
      response += part;
    return response;
  }
  const Context context(SSL_CTX_new(TLS_client_method()));
  if (!context || !load_authorities(context.get(), files.ca).empty() ||
      !load_identity(context.get(), files).empty())
    return {};
  ERR_clear_error();
  const Session session = new_session(context.get(), endpoint);
  SSL* const ssl = session.get();
  if (ssl == nullptr || !complete(ssl, socket, [&] { return SSL_connect(ssl); }) ||
      SSL_write(ssl, request.data(), static_cast<int>(request.size())) <= 0)
    return {};
  std::array<char, 4096> part{};
  std::size_t got = 0;
  while (response.size() < kMaxResponseBytes &&
         complete(ssl, socket, [&] { return SSL_read_ex(ssl, part.data(), part.size(), &got); }))
    response.append(part.data(), got);
  return response;
}

}  // namespace etcfs::meta::etcd
