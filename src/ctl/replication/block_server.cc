#include "ctl/replication/block_server.h"

#include <fcntl.h>
#include <linux/openat2.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/text.h"
#include "block/device.h"
#include "block/uring_files.h"
#include "ctl/volumes/inventory.h"
#include "meta/schema/replication.h"
#include "replica/site.h"

namespace etcfs::ctl::replication {
namespace {

// The client chooses the path, and perhaps also what the snapshot has there.
Result<block::Fd> open_regular_file(const std::string& snapshot, const std::string& path) {
  const block::Fd root(::open(snapshot.c_str(), O_PATH | O_DIRECTORY | O_CLOEXEC));
  if (root.get() < 0) return system_failure("cannot open " + in_quotes(snapshot));
  const open_how how{.flags = O_PATH | O_CLOEXEC,
                     .resolve = RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS | RESOLVE_NO_XDEV};
  const block::Fd found(
      static_cast<int>(::syscall(SYS_openat2, root.get(), path.c_str(), &how, sizeof how)));
  struct stat status {};
  if (found.get() < 0 || ::fstat(found.get(), &status) != 0)
    return system_failure("cannot open it");
  if (!S_ISREG(status.st_mode)) return invalid("it is not a regular file");
  block::Fd file(::open(("/proc/self/fd/" + std::to_string(found.get())).c_str(),
                        O_RDONLY | O_DIRECT | O_CLOEXEC));
  if (file.get() < 0) return system_failure("cannot open it");
  return file;
}

Result<std::string> read_asked_block(const replica::Site& site,
                                     const meta::replication::Fetch& fetch) {
  const meta::SnapshotInfo* snapshot = replica::find_snapshot(site.snapshots(), fetch.id);
  if (!snapshot) return invalid("it lacks the snapshot of the last transfer");
  ETCFS_TRY(const block::Fd file,
            open_regular_file(snapshot_path(path_of(site.mountpoint(), site.volume()), *snapshot),
                              fetch.path));
  block::Buffer buffer = block::Buffer::scratch(kBlockBytes);
  const ssize_t got = ::pread(file.get(), buffer.data(), kBlockBytes,
                              static_cast<off_t>(fetch.file_block << kBlockShift));
  if (got < 0) return system_failure("cannot read it");
  std::string bytes(reinterpret_cast<const char*>(buffer.data()), static_cast<std::size_t>(got));
  bytes.resize(kBlockBytes);
  return bytes;
}

}  // namespace

Result<void> serve_blocks(replica::Channel& channel, const replica::Locate& locate,
                          const std::string& path) {
  ETCFS_TRY(const replica::Place place, locate(path));
  replica::Site site(place.mount);
  ETCFS_TRY(const meta::ControlReply reply,
            site.call({.operation = meta::ControlOperation::kListVolumes,
                       .parent = place.parent,
                       .name = place.name}));
  if (place.name.empty() || reply.volumes.empty()) return invalid(path + " is not a volume");
  ETCFS_CHECK(site.select(reply.volumes[0]));
  ETCFS_CHECK(channel.write(replica::FrameKind::kLocked, site.address()));
  for (;;) {
    ETCFS_TRY(const replica::Frame frame, channel.read());
    if (frame.kind == replica::FrameKind::kEnd) return {};
    if (frame.kind != replica::FrameKind::kFetch) return channel.unexpected(frame.kind);
    ETCFS_TRY(const auto fetch,
              meta::replication::decode_fetch(frame.payload).context("a message"));
    const Result<std::string> bytes = read_asked_block(site, fetch);
    ETCFS_CHECK(bytes ? channel.write(replica::FrameKind::kData, *bytes)
                      : channel.write(replica::FrameKind::kUnreadable, bytes.message()));
  }
}

}  // namespace etcfs::ctl::replication
