// A read-only HTTP server for monitoring. libmicrohttpd runs on the runtime's own loop, so the
// metrics need no locks.
#pragma once

#include <functional>
#include <string>
#include <string_view>

#include "base/result.h"
#include "rt/rt.h"

struct MHD_Daemon;

namespace etcfs::daemon {

class MetricsEndpoint {
 public:
  struct Page {
    unsigned status = 200;
    std::string body;
    const char* content_type = "text/plain; charset=utf-8";
  };
  using Handler = std::function<Page(std::string_view path, int socket)>;  // must not block

  MetricsEndpoint(rt::Runtime& runtime, Handler handler);
  ~MetricsEndpoint();
  MetricsEndpoint(const MetricsEndpoint&) = delete;

  // PORT (on loopback), ADDRESS:PORT or [ADDRESS]:PORT. Blocks.
  Result<void> listen(const std::string& where);
  // The same on a Unix socket for this user only. Replaces an existing socket.
  Result<void> listen_unix(const std::string& path);

 private:
  void poll();
  void serve();

  rt::Runtime& runtime_;
  Handler handler_;
  MHD_Daemon* http_ = nullptr;
  int fd_ = -1;  // of the library's epoll
  rt::Group group_;
};

}  // namespace etcfs::daemon
