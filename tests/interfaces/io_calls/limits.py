"""The only differences from ext4 that the suite accepts. In each, the named function of Linux leaves no other way."""

import dataclasses
from typing import Callable


@dataclasses.dataclass(frozen=True)
class Limit:
    function: str
    text: str
    applies: Callable  # To a `Step` of runner.py.


UNSUPPORTED_MODES = Limit(
    "fuse_file_fallocate", "COLLAPSE_RANGE, INSERT_RANGE and UNSHARE_RANGE fail with EOPNOTSUPP",
    lambda step: step.call.via in ("collapse", "insert", "unshare"))
APPEND_POSITION = Limit(
    "generic_write_checks", "after another node has resized the file, an append sets the position from the old size",
    lambda step: step.appends and step.size_is_stale)
STALE_SIZE_LIMIT = Limit(
    "generic_write_checks, inode_newsize_ok", "RLIMIT_FSIZE is then also checked against the old size",
    lambda step: step.call.limit != "" and step.size_is_stale and (step.appends or step.call.verb != "write"))
QUEUED_APPEND_FLAGS = Limit(
    "fuse_write_flags", "RWF_NOAPPEND, and RWF_APPEND after such a resize, do not work with libaio and io_uring",
    lambda step: step.call.via in ("aio", "uring") and step.appends != ("append" in step.flags)
    and (step.size_is_stale or not step.appends))
URING_POSITION = Limit(
    "fuse_direct_IO", "io_uring does not advance the position of a writable descriptor that bypasses the page cache",
    lambda step: step.call.via == "uring" and "r" not in step.flags)
READ_ONLY_STORE = Limit(
    "fuse_page_mkwrite", "a store into a mapping of a read-only volume fails only at its writeback",
    lambda step: step.stores and "EROFS" in step.refusals)
LOAD_WHEN_FULL = Limit(
    "fuse_page_mkwrite", "without room, a load from a hole can raise SIGBUS on a node that could also store there",
    lambda step: step.loads and step.node_can_store and bool(step.refusals & {"EDQUOT", "ENOSPC"}))
STORE_OVER_SNAPSHOT = Limit(
    "fuse_page_mkwrite", "on a full device, large stores over a snapshot's blocks fail only at their writeback",
    lambda step: step.stores and "ENOSPC" in step.refusals and step.overwrites_snapshot
    and step.call.size > 128 * 1024)
