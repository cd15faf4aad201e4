#include "daemon/environment/confinement.h"

#include <linux/capability.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/log.h"

namespace etcfs::daemon {
namespace {

bool in_child_pid_namespace() {
  constexpr ino_t kInitialNamespace = 0xEFFFFFFC;  // PROC_PID_INIT_INO
  struct stat status {};
  return ::stat("/proc/self/ns/pid", &status) == 0 && status.st_ino != kInitialNamespace;
}

bool lacks(unsigned capability) {
  __user_cap_header_struct header{_LINUX_CAPABILITY_VERSION_3, 0};
  __user_cap_data_struct sets[_LINUX_CAPABILITY_U32S_3]{};
  return ::syscall(SYS_capget, &header, sets) == 0 &&
         (sets[capability / 32].effective & (1u << (capability % 32))) == 0;
}

}  // namespace

void warn_about_confinement() {
  if (in_child_pid_namespace())
    ETCFS_LOG_WARN(
        "the daemon is not in the host's pid namespace: for callers outside its namespace, the "
        "same rename can succeed on two nodes, waits cannot be killed, and capabilities and "
        "supplementary groups may be ignored");
  if (lacks(CAP_SYS_PTRACE))
    ETCFS_LOG_WARN("the daemon lacks CAP_SYS_PTRACE: the same rename can succeed on two nodes");
  if (lacks(CAP_DAC_READ_SEARCH))
    ETCFS_LOG_WARN(
        "the daemon lacks CAP_DAC_READ_SEARCH: reads of a file that another node resizes can end "
        "at the wrong offset");
}

}  // namespace etcfs::daemon
