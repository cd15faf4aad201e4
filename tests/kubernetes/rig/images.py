"""The image of pod sandboxes and test applications. It has only an init; applications mount the node's /usr."""

import shutil
import tempfile
from pathlib import Path

from .support import run

BASE_IMAGE = "localhost/base:1"


def build_base_image(archive: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        buildah = ("buildah", "--root", f"{scratch}/root", "--runroot", f"{scratch}/run", "--storage-driver", "vfs")
        container = run(*buildah, "from", "scratch").strip()
        root = Path(run(*buildah, "mount", container).strip())
        shutil.copy("/usr/bin/catatonit", root)
        for name in ("bin", "lib", "lib64"):
            (root / name).symlink_to(f"usr/{name}")
        run(*buildah, "config", "--entrypoint", '["/catatonit"]', "--cmd", "-P", container)
        run(*buildah, "commit", container, f"docker-archive:{archive}:{BASE_IMAGE}")
