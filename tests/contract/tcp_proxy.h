// A relay between a client and a server on loopback that the test can cut or make swallow
// everything.
#pragma once

#include <atomic>
#include <chrono>
#include <memory>
#include <mutex>
#include <string>
#include <thread>
#include <vector>

namespace etcfs::testing {

class TcpProxy {
 public:
  // Each connection passes nothing during its first `handshake_delay`.
  explicit TcpProxy(int target_port, std::chrono::milliseconds handshake_delay = {});
  ~TcpProxy();

  int port() const { return port_; }
  std::string endpoint() const { return "127.0.0.1:" + std::to_string(port_); }

  // Each is in force when it returns: nothing passes any more that it forbids.
  void cut();                     // ends all connections and refuses new ones
  void restore();                 // lets everything pass again
  void swallow_replies(bool on);  // what the server sends is thrown away; connections stay
  void retarget(int port) { target_port_ = port; }  // for new connections only

 private:
  struct Pair {
    int client = -1, server = -1;
    std::chrono::steady_clock::time_point held_until;
    bool dead = false;
  };
  void run();
  bool relay(int from, int to, bool throw_away);

  std::atomic<int> target_port_;
  const std::chrono::milliseconds handshake_delay_;
  int listener_ = -1, port_ = 0, wake_[2] = {-1, -1};
  std::atomic<bool> stop_{false}, cut_{false}, swallow_{false};
  std::vector<Pair> pairs_;  // of the thread
  std::atomic<unsigned> asked_{0},
      heeded_{0};  // how often a setting changed, and the thread saw it
  std::thread thread_;
  void wake();
  void settle();  // waits until the thread goes by the settings of now
};

}  // namespace etcfs::testing
