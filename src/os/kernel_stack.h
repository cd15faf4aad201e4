// KernelStack: tells from a waiting thread's kernel stack why the kernel has sent its request.
//
// The stack may be unreadable, and the kernel's compiler may have inlined any function that is not
// called through a pointer. No guarantee therefore rests on the absence of a function. This is the
// only place that names the kernel's functions, and probe_kernel() tests those of requests.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace etcfs::os {

class KernelStack {
 public:
  // Needs CAP_SYS_ADMIN and a kernel with CONFIG_STACKTRACE, and is empty otherwise.
  static KernelStack of(std::int32_t tid);
  explicit KernelStack(const std::string& text);  // of /proc/TID/stack

  bool empty() const { return functions_.empty(); }
  bool walks_to_parent() const;  // the name is not the last of its path
  bool revalidates() const { return has("dentry_revalidate"); }
  bool checks_permissions() const { return has("fuse_permission"); }  // called through a pointer
  bool awaits_eviction() const { return has("wait_on_freeing_inode"); }
  bool writes() const { return has("_write_iter") || has("fuse_direct_IO"); }
  bool faults() const { return has("filemap_fault"); }  // called through a pointer
  // Both are false for the requests that overlayfs makes for a lower layer.
  bool looks_up_last_name() const;
  // A permission check of what the call acts on, as opposed to a directory on the way there.
  bool checks_target(bool directory) const;

 private:
  bool has(std::string_view part_of_name) const;

  std::vector<std::string> functions_;  // the innermost first
};

}  // namespace etcfs::os
