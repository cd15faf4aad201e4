"""What the generators of all archives share."""

import os
from pathlib import Path
from typing import Any

import testbed
from testbed import stored_filesystem
from testbed.workers import opened

BLOCK, MIB = 4096, 1 << 20


def write(path: Path, offset: int, size: int) -> None:
    """Writes and syncs data that compresses well, but in which no two blocks are equal."""
    with opened(path, os.O_WRONLY | os.O_CREAT) as fd:
        label = f"{os.fstat(fd).st_ino}:{offset}:{size}"
        data = b"".join((f"{label}:{at}\n".encode() * BLOCK)[:BLOCK] for at in range(0, size, BLOCK))
        assert os.pwrite(fd, data[:size], offset) == size
        os.fsync(fd)


def etcfsctl(*args: object) -> None:
    testbed.run([testbed.bin_dir() / "etcfsctl", *args])


def describe_volumes(top: Path) -> dict[str, Any]:
    etcfsctl("sync", top)
    volumes, snapshots = (stored_filesystem.listing(top, kind) for kind in ("volume", "snapshot"))
    return {"volumes": volumes, "snapshots": snapshots,
            "trees": {row["path"]: stored_filesystem.manifest_of(top / row["path"])
                      for row in snapshots.values() if row["path"]}}
