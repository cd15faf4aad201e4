#include "ctl/sync.h"

#include <fcntl.h>
#include <sys/xattr.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>

#include "base/text.h"
#include "check/finding.h"
#include "ctl/output.h"
#include "ctl/progress/waiting.h"
#include "ctl/requests/mount_request.h"
#include "ctl/session.h"
#include "ctl/verb.h"
#include "fs/durability/sync_request.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace {

int request_sync(int fd) {
  if (::fsetxattr(fd, fs::kSyncRequest, "", 0, 0) == 0) return 0;
  if (errno != EROFS) return errno;
  return ::fgetxattr(fd, fs::kSyncRequest, nullptr, 0) < 0 ? errno : 0;
}

// Returns 0 or an errno.
int sync_path(const std::string& path) {
  const int fd = ::open(path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC);
  if (fd < 0) return errno;
  const int kernel_error = ::syncfs(fd) == 0 ? 0 : errno;
  const int node_error = request_sync(fd);
  ::close(fd);
  return kernel_error != 0 ? kernel_error : node_error;
}

const char* describe(int error) {
  if (error == EOPNOTSUPP) return "not an EtcFS mount, or its daemon is too old for this command";
  if (error == EIO) return "data was lost or cannot be written; see the node's log";
  return std::strerror(error);
}

int accept_loss(const Common& common, std::ostream& out, std::ostream& err) {
  const std::string& mountpoint = common.operands.at(0);
  std::string reply;
  if (const int error = get_request(mountpoint, fs::kAcceptLossRequest, reply)) {
    err << "etcfsctl: " << check::printable(mountpoint) << ": "
        << (error == EPERM ? request_error(error) : describe(error == ENODATA ? EOPNOTSUPP : error))
        << "\n";
    return kFailed;
  }
  const std::uint64_t count = input::parse_count(reply).value_or(0);
  if (common.json)
    out << Json().begin_object().field("accepted", count).end().text();
  else
    out << "files and directories whose lost changes were accepted: " << count << '\n';
  return 0;
}

}  // namespace

int sync_mount(const std::string& mountpoint, std::ostream& err) {
  const Waiting waiting("the changes on " + in_quotes(mountpoint) +
                        " to reach the device and etcd; 'etcfsctl top' shows why they have not");
  const int error = sync_path(mountpoint);
  if (error == 0) return 0;
  err << "etcfsctl: " << check::printable(mountpoint) << ": " << describe(error) << "\n";
  return kFailed;
}

Verb accept_loss_verb() {
  return {.name = "accept-loss",
          .help = "Allow changes again by the programs and to the files that have lost some here",
          .positionals = {{"MOUNTPOINT", "Where the filesystem is mounted"}},
          .run_without_etcd = accept_loss};
}

}  // namespace etcfs::ctl
