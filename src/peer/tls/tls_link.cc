#include "peer/tls/tls_link.h"

#include <openssl/err.h>

namespace etcfs::peer {

Result<void> TlsLink::handshake(Role role, Time deadline) {
  while (true) {
    ERR_clear_error();
    const int status = (role == Role::kClient ? SSL_connect : SSL_accept)(session_.get());
    if (status != 1 && !wants_input(status)) return tls_failure("the TLS handshake has failed");
    write_socket();
    if (status == 1) break;
    if (rt::now() >= deadline || !read_socket(deadline))
      return Err(Reason::kUnavailable, "the other end has not completed the TLS handshake");
  }
  peer_key_ = key_fingerprint(SSL_get0_peer_certificate(session_.get()));
  if (peer_key_.empty()) return tls_failure("the other end has no key");
  return {};
}

void TlsLink::send(std::string_view bytes) {
  ERR_clear_error();
  std::size_t written = 0;
  if (SSL_write_ex(session_.get(), bytes.data(), bytes.size(), &written) == 1)
    return write_socket();
  ERR_clear_error();
  close();
}

std::string_view TlsLink::receive() {
  while (true) {
    ERR_clear_error();
    const int status = SSL_read(session_.get(), buffer_.data(), static_cast<int>(buffer_.size()));
    if (status > 0) return {buffer_.data(), static_cast<std::size_t>(status)};
    if (!wants_input(status) || !read_socket(Time::max())) break;
  }
  ERR_clear_error();
  close();
  return {};
}

bool TlsLink::wants_input(int status) const {
  return SSL_get_error(session_.get(), status) == SSL_ERROR_WANT_READ;
}

bool TlsLink::read_socket(Time deadline) {
  const int size = static_cast<int>(socket_->receive(buffer_.data(), buffer_.size(), deadline));
  return size > 0 && BIO_write(SSL_get_rbio(session_.get()), buffer_.data(), size) == size;
}

void TlsLink::write_socket() {
  BIO* const output = SSL_get_wbio(session_.get());
  char* data = nullptr;
  const long size = BIO_get_mem_data(output, &data);
  if (size <= 0) return;
  socket_->send({data, static_cast<std::size_t>(size)});
  // BIO_reset() would zero the whole buffer, which is as large as the largest frame so far.
  char discarded[4096];
  for (long left = size; left > 0; left -= static_cast<long>(sizeof discarded))
    BIO_read(output, discarded, sizeof discarded);
}

}  // namespace etcfs::peer
