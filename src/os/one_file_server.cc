#include "os/one_file_server.h"

#include <sys/stat.h>
#include <sys/uio.h>

#include <algorithm>
#include <cerrno>

namespace etcfs::os {
namespace {

constexpr std::uint64_t kFileNode = 2;
constexpr std::uint32_t kMaxWrite = 4096;

template <class T>
const T& argument_of(const fuse_in_header& request) {
  return *reinterpret_cast<const T*>(&request + 1);
}

}  // namespace

// A reply fails only if the request or the mount has ended.
void OneFileServer::send(const fuse_in_header& request, int error, const void* data,
                         std::size_t bytes) const {
  fuse_out_header header{static_cast<std::uint32_t>(sizeof header + bytes), -error, request.unique};
  const iovec parts[] = {{&header, sizeof header}, {const_cast<void*>(data), bytes}};
  (void)!::writev(connection_, parts, 2);
}

fuse_attr OneFileServer::attributes_of(std::uint64_t node) const {
  const std::uint32_t mode = node == kFileNode ? S_IFREG | 0600 : S_IFDIR | 0700;
  return {.ino = node, .size = content_.size(), .mode = mode, .nlink = 1};
}

void OneFileServer::answer(const fuse_in_header& request) const {
  switch (request.opcode) {
    case FUSE_INIT:
      return send(request, fuse_init_out{.major = FUSE_KERNEL_VERSION,
                                         .minor = FUSE_KERNEL_MINOR_VERSION,
                                         .max_write = kMaxWrite});
    case FUSE_LOOKUP:
      return send(request, fuse_entry_out{.nodeid = kFileNode,
                                          .entry_valid = cache_seconds_,
                                          .attr_valid = cache_seconds_,
                                          .attr = attributes_of(kFileNode)});
    case FUSE_GETATTR:
      return send(request, fuse_attr_out{.attr_valid = cache_seconds_,
                                         .attr = attributes_of(request.nodeid)});
    case FUSE_OPEN:
    case FUSE_OPENDIR:
      return send(request, fuse_open_out{});
    case FUSE_READ: {
      const auto& in = argument_of<fuse_read_in>(request);
      const std::size_t from = std::min<std::uint64_t>(in.offset, content_.size());
      return send(request, 0, content_.data() + from,
                  std::min<std::size_t>(in.size, content_.size() - from));
    }
    case FUSE_WRITE:
      return send(request, fuse_write_out{.size = argument_of<fuse_write_in>(request).size});
    case FUSE_STATFS:
      return send(request, fuse_statfs_out{});
    case FUSE_RELEASE:
    case FUSE_RELEASEDIR:
    case FUSE_DESTROY:
      return send(request, 0, nullptr, 0);
    case FUSE_FORGET:
    case FUSE_BATCH_FORGET:
    case FUSE_INTERRUPT:
      return;
    default:  // the kernel treats FLUSH and FSYNC as done
      return fail(request, ENOSYS);
  }
}

}  // namespace etcfs::os
