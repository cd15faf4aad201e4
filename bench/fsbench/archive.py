"""The tar archive that the tree workloads unpack. It is the same on every machine."""

import io
import math
import os
import random
import tarfile

from fsbench import VERSION
from fsbench.files import MIB

MTIME = 1700000000


def directory_names(count: int) -> list[str]:
    """Returns a tree of three levels in breadth-first order."""
    fanout = max(2, int(round(count ** (1 / 3.0))))
    names: list[str] = []
    queue = [("src", 0)]
    while queue and len(names) < count:
        name, depth = queue.pop(0)
        names.append(name)
        if depth < 3:
            queue += [(f"{name}/d{i:02d}", depth + 1) for i in range(fanout + 1)]
    return names + [f"src/x{i:05d}" for i in range(len(names), count)]


def write_archive(path: str, files: int, directories: int) -> None:
    """File sizes are log-normal with a median of 4 KiB, a mean of about 6.7 KiB and a maximum of 1 MiB.

    The files contain random words, which grep has to scan and git can compress.
    """
    rng = random.Random(20240601)
    words = ["".join(rng.choice("abcdefghijklmnopqrstuvwxyz") for _ in range(rng.randint(2, 10))) for _ in range(4000)]
    text = "".join(" ".join(rng.choices(words, k=rng.randint(4, 12))) + "\n" for _ in range(90000)).encode()
    names = directory_names(directories)
    with tarfile.open(path, "w", format=tarfile.GNU_FORMAT) as archive:
        for name in names:
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode, entry.mtime = tarfile.DIRTYPE, 0o755, MTIME
            archive.addfile(entry)
        for i in range(files):
            size = min(MIB, max(1, int(rng.lognormvariate(math.log(4096), 1))))
            offset = rng.randrange(0, max(1, len(text) - size))
            data = text[offset:offset + size]
            entry = tarfile.TarInfo(f"{names[i % len(names)]}/f{i:05d}.c")
            entry.size, entry.mode, entry.mtime = len(data), 0o644, MTIME + i % 100000
            archive.addfile(entry, io.BytesIO(data))


def cached_archive(files: int, directories: int) -> str:
    """The archive stays in /dev/shm, where dropping the caches does not affect it."""
    path = f"/dev/shm/fsbench-v{VERSION}-{files}-{directories}.tar"
    if not os.path.exists(path):
        partial = f"{path}.tmp{os.getpid()}"
        write_archive(partial, files, directories)
        os.rename(partial, path)
    return path
