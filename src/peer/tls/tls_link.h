// TlsLink: a TLS session on a socket. OpenSSL works on memory buffers, so a message costs one
// send() and one recv(), and no write can raise SIGPIPE.
#pragma once

#include <array>
#include <memory>
#include <string>

#include "peer/tls/socket.h"
#include "peer/tls/tls_identity.h"
#include "peer/transport.h"

namespace etcfs::peer {

class TlsLink final : public Link {
 public:
  enum class Role { kClient, kServer };

  TlsLink(std::unique_ptr<Socket> socket, SslSession session)
      : socket_(std::move(socket)), session_(std::move(session)) {}

  Result<void> handshake(Role role, Time deadline);  // blocks

  const std::string& peer_key() const override { return peer_key_; }
  void send(std::string_view bytes) override;
  std::size_t queued_bytes() const override { return socket_->queued_bytes(); }
  std::string_view receive() override;
  void close() override { socket_->close(); }

 private:
  bool wants_input(int status) const;
  bool read_socket(Time deadline);  // blocks; false: nothing more will come
  void write_socket();

  const std::unique_ptr<Socket> socket_;
  const SslSession session_;
  std::string peer_key_;
  std::array<char, 32 * kKiB> buffer_;  // for ciphertext and then for plaintext
};

}  // namespace etcfs::peer
