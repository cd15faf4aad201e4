"""Saves a filesystem (etcd keys, device image and a manifest of its tree) in an archive, and restores it."""

import base64
import errno
import fcntl
import hashlib
import http.client
import json
import os
import re
import stat
import sys
from pathlib import Path
from typing import Any

from .bed import Testbed
from .commands import BedError, run
from .mounts import attach_loop
from .paths import bin_dir
from .workers import opened

Manifest = dict[str, dict[str, Any]]

FIELDS = ("ino", "mode", "nlink", "uid", "gid", "rdev", "size", "blocks", "atime_ns", "mtime_ns", "ctime_ns")
READ_WHOLE_BELOW = 1 << 30
DEAD_NODE = "dead"
FS_IOC_GETFLAGS = 0x80086601
# No background defragmentation, and a short grace period for the files that the dead node overwrote in place.
MOUNT_ARGS = ("--mover-rate", "0", "--longest-request", "10")


def data_ranges(fd: int) -> list[list[int]]:
    ranges: list[list[int]] = []
    while True:
        try:
            start = os.lseek(fd, ranges[-1][1] if ranges else 0, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return ranges
        ranges.append([start, os.lseek(fd, start, os.SEEK_HOLE)])


def inode_flags(path: Path) -> int:
    with opened(path, os.O_RDONLY) as fd:
        return int.from_bytes(fcntl.ioctl(fd, FS_IOC_GETFLAGS, bytes(8))[:4], sys.byteorder)


def describe(path: Path) -> dict[str, Any]:
    status = path.lstat()
    entry = {field: getattr(status, f"st_{field}") for field in FIELDS}
    entry["xattrs"] = {name: os.getxattr(path, name, follow_symlinks=False).hex()
                       for name in os.listxattr(path, follow_symlinks=False)}
    if (stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)) and (flags := inode_flags(path)):
        entry["flags"] = flags
    if stat.S_ISLNK(status.st_mode):
        entry["target"] = os.readlink(path)
    elif stat.S_ISDIR(status.st_mode):
        entry["names"] = sorted(os.listdir(path))
    elif stat.S_ISREG(status.st_mode):
        with path.open("rb") as file:
            entry["data"] = data_ranges(file.fileno())
            digest = hashlib.sha256()
            for start, end in [[0, status.st_size]] if status.st_size < READ_WHOLE_BELOW else entry["data"]:
                digest.update(os.pread(file.fileno(), end - start, start))
        entry["sha256"] = digest.hexdigest()
        if status.st_size:  # for a fragmented file of release 0.1 or 0.2, st_blocks is exact only after a read
            entry["blocks"] = int(run(["stat", "--cached=never", "--format=%b", path]).stdout)
    return entry


def manifest_of(top: Path) -> Manifest:
    manifest = {}
    pending = [Path(".")]
    while pending:
        path = pending.pop()
        entry = manifest[str(path)] = describe(top / path)
        pending += [path / name for name in entry.get("names", ())]
    return manifest


def renumbered(manifest: Manifest) -> Manifest:
    """Replaces each inode number by the inode's first path, which still shows the hard links."""
    first = {manifest[path]["ino"]: path for path in sorted(manifest, reverse=True)}
    return {path: {**entry, "ino": first[entry["ino"]]} for path, entry in manifest.items()}


def dumped_part(manifest: Manifest) -> Manifest:
    """What a dump keeps of a tree without sockets and preallocated blocks."""
    return {path: {**entry, "ctime_ns": None} for path, entry in renumbered(manifest).items()}


def report(top: Path, *words: object) -> dict[str, Any]:
    """The output of etcfsctl, with paths that begin at the mount point `top`."""
    reply: dict[str, Any] = json.loads(run([bin_dir() / "etcfsctl", *words, "--json"]).stdout.replace(f"{top}/", ""))
    return reply


def listing(top: Path, kind: str) -> dict[str, dict[str, Any]]:
    """All volumes or snapshots by ID, with paths that do not depend on the mount point."""
    reply = run([bin_dir() / "etcfsctl", kind, "list", top, "--json"]).stdout
    return {str(row["id"]): {**row, "path": row["path"] and os.path.relpath(row["path"], top)}
            for row in json.loads(reply)[kind + "s"]}


def records(bed: Testbed) -> list[dict[str, str]]:
    """The filesystem's keys and values in base64, oldest first, without those that expire with a lease."""
    reply = bed.etcdctl("get", "--prefix", f"/etcfs/{bed.fs}/", "--sort-by=MODIFY", "-w", "json").stdout
    return [{"key": kv["key"], "value": kv.get("value", "")} for kv in json.loads(reply)["kvs"] if "lease" not in kv]


def record_kinds(bed: Testbed) -> set[str]:
    return {base64.b64decode(record["key"]).split(b"/")[3].decode() for record in records(bed)}


def anonymous(record: dict[str, str]) -> dict[str, str]:
    """Replaces the boot and machine IDs in a heartbeat, so that an archive behaves the same on every machine."""
    if base64.b64decode(record["key"]).split(b"/")[3] != b"beat":
        return record
    value = re.sub(rb"[0-9a-f-]{36}|[0-9a-f]{32}", lambda found: b"1" * len(found[0]),
                   base64.b64decode(record["value"]))
    return {**record, "value": base64.b64encode(value).decode()}


def save(bed: Testbed, manifest: Manifest, archive: Path, *more_files: str) -> None:
    (bed.dir / "keys.json").write_text(json.dumps([anonymous(record) for record in records(bed)], indent=1))
    (bed.dir / "manifest.json").write_text(json.dumps(manifest, indent=1, sort_keys=True))
    run(["tar", "--sparse", "-cJf", archive, "-C", bed.dir, "manifest.json", "keys.json", "disk.img",
         *more_files])


def unpack(bed: Testbed, archive: Path) -> None:
    """Extracts the files into the bed's directory, and attaches its device."""
    run(["tar", "-xJf", archive, "-C", bed.dir])
    bed.device = attach_loop(bed.dir / "disk.img")


def restore(bed: Testbed, archive: Path) -> Manifest:
    """Fills the bed's running etcd and attaches its device."""
    unpack(bed, archive)
    puts = [{"request_put": record} for record in json.loads((bed.dir / "keys.json").read_text())]
    etcd = http.client.HTTPConnection("127.0.0.1", bed.ports[0][0], timeout=60)
    for start in range(0, len(puts), 100):
        etcd.request("POST", "/v3/kv/txn", json.dumps({"success": puts[start:start + 100]}))
        reply = json.load(etcd.getresponse())
        if not reply.get("succeeded"):
            raise BedError(f"etcd rejects the keys of {archive}: {reply}")
    etcd.close()
    manifest: Manifest = json.loads((bed.dir / "manifest.json").read_text())
    return manifest
