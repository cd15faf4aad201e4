// umount(8)'s helper. umount(2) cannot report a loss of data, and on a plain fuse mount it does not
// wait for the node. The helper does both. It finds the node, and the reason for a bad end, in the
// RunRecord named after the mount's device number.
#pragma once

namespace etcfs::daemon {

// umount.fuse.etcfs DIR [-flnrv] [-N namespace] [-t type], as umount(8) calls it. Answers its exit
// status. Blocks until the node has ended, unless the mount is still used elsewhere, or is to go
// lazily or by force.
int umount_helper(int argc, const char* const* argv);

}  // namespace etcfs::daemon
