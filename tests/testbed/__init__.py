"""Runs a whole EtcFS cluster on this machine, for tests, benchmarks and the demo. See docs/testing.md.

Each directory of scripts has a symbolic link to this package, so `import testbed` needs no change of `sys.path`.
The names below are the common ones; import the others from their modules.
"""

from .bed import Testbed, load, parse_size
from .case import REFERENCE, Case, Result, etcfs_only, finish, main, not_on_ext4
from .cleanup import show_logs, sweep, teardown
from .commands import BedError, run, say, tail
from .etcd import etcd_command
from .linux_calls import (AT_FDCWD, MNT_DETACH, RENAME_EXCHANGE, RENAME_NOREPLACE, libc, link_open_file, renameat2,
                          syncfs)
from .mounts import abort_connection, attach_loop, isolate_mounts, loops_under, mounts_under, unmount
from .network import free_port, http_get, isolate_network
from .paths import REPO, beds_root, bin_dir, release_bin_dir
from .polling import poll, wait_for
from .processes import (KILL_WAIT_S, children_of, kill_recorded, reap, record_pid, recorded_pid, start_time,
                        wait_gone)

__all__ = [
    "AT_FDCWD", "BedError", "Case", "KILL_WAIT_S", "MNT_DETACH", "REFERENCE", "RENAME_EXCHANGE", "RENAME_NOREPLACE",
    "REPO", "Result", "Testbed", "abort_connection", "attach_loop", "beds_root", "bin_dir", "children_of",
    "etcd_command", "etcfs_only", "finish", "free_port", "http_get", "isolate_mounts", "isolate_network",
    "kill_recorded", "libc", "link_open_file", "load", "loops_under", "main", "mounts_under", "not_on_ext4",
    "parse_size", "poll", "reap", "record_pid", "recorded_pid", "release_bin_dir", "renameat2", "run", "say",
    "show_logs", "start_time", "sweep", "syncfs", "tail", "teardown", "unmount", "wait_for", "wait_gone",
]
