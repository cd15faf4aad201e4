// OneFileServer answers the requests of a FUSE mount whose root holds one small file. Writes
// succeed and change nothing.
#pragma once

#include <linux/fuse.h>

#include <cstddef>
#include <cstdint>
#include <string>
#include <utility>

namespace etcfs::os {

class OneFileServer {
 public:
  static constexpr const char* kFileName = "etcfs-mount";  // as losetup shows it
  static constexpr std::size_t kRequestBytes = FUSE_MIN_READ_BUFFER;
  static constexpr std::uint64_t kForeverSeconds = 1ULL << 31;

  // The kernel may cache names and attributes for `cache_seconds`.
  OneFileServer(int connection, std::string content, std::uint64_t cache_seconds = kForeverSeconds)
      : connection_(connection), content_(std::move(content)), cache_seconds_(cache_seconds) {}

  // The request's arguments follow its header in memory.
  void answer(const fuse_in_header& request) const;
  void fail(const fuse_in_header& request, int error) const { send(request, error, nullptr, 0); }

 private:
  void send(const fuse_in_header& request, int error, const void* data, std::size_t bytes) const;
  template <class T>
  void send(const fuse_in_header& request, const T& reply) const {
    send(request, 0, &reply, sizeof reply);
  }
  fuse_attr attributes_of(std::uint64_t node) const;

  const int connection_;
  const std::string content_;
  const std::uint64_t cache_seconds_;
};

}  // namespace etcfs::os
