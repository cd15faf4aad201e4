// The request behind `etcfsctl sync`.
#pragma once

namespace etcfs::fs {

// Setting or reading this extended attribute runs Filesystem::syncfs(). Reading also works on a
// read-only mount. Like syncfs(2), it needs no privilege.
inline constexpr const char* kSyncRequest = "system.etcfs.sync";
// Reading this one lets the mount rename and link again what has lost changes. The value is the
// number of those files and directories.
inline constexpr const char* kAcceptLossRequest = "system.etcfs.accept-loss";

}  // namespace etcfs::fs
