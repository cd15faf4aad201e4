"""The hosts' smbclient, run in the client's network, and the record of the files that it has stored."""

import contextlib
import os
import random
import re
import select
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Iterator

from rig.host import Failure, run
from testbed.systemd_host import ENVIRONMENT

USER, PASSWORD = "alice", "secret"


class SmbError(Failure):
    """smbclient has printed an NT status, or has ended."""


@contextlib.contextmanager
def client_root(base: Path, parent: Path) -> Iterator[Path]:
    """A writable view of the hosts' root. Its /tmp is smbclient's local directory."""
    directory = Path(tempfile.mkdtemp(dir=parent))
    for name in ("root", "upper", "work"):
        (directory / name).mkdir()
    options = f"lowerdir={base},upperdir={directory}/upper,workdir={directory}/work"
    run("mount", "-t", "overlay", "-o", options, "client", directory / "root")
    try:
        yield directory / "root"
    finally:
        run("umount", directory / "root")


class Session:
    """One connection to the share. A request fails after `timeout_s` without a reply."""

    def __init__(self, root: Path, address: str, timeout_s: int = 60) -> None:
        self._local = root / "tmp"
        self._process = subprocess.Popen(
            ["chroot", root, "env", "-C", "/tmp", "stdbuf", "-i0", "-oL", "smbclient", f"//{address}/files",
             "--port=445", f"--user={USER}%{PASSWORD}", f"--timeout={timeout_s}"],
            env=ENVIRONMENT, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def __enter__(self) -> "Session":
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()

    def command(self, line: str) -> str:
        """Returns the output when the server has answered all requests of the command."""
        assert self._process.stdin and self._process.stdout
        with contextlib.suppress(BrokenPipeError):  # The output says why.
            self._process.stdin.write(f"{line}\npwd\n".encode())
        output = ""
        while not re.search(r"Current directory is .*\n", output):
            if not select.select([self._process.stdout], [], [], 120)[0]:
                raise Failure(f"smbclient hangs in `{line}`: {output}")
            if not (piece := os.read(self._process.stdout.fileno(), 65536)):
                raise SmbError(f"smbclient has ended in `{line}`: {output}")
            output += piece.decode(errors="replace")
        if "NT_STATUS_" in output:
            raise SmbError(f"`{line}`: {output}")
        return output

    def put(self, name: str, data: bytes) -> None:
        """Sends CREATE, WRITE and CLOSE, but no FLUSH."""
        (self._local / "outgoing").write_bytes(data)
        if "putting file" not in (output := self.command(f"put outgoing {name}")):
            raise SmbError(f"`put {name}`: {output}")

    def get(self, name: str) -> bytes:
        (self._local / "incoming").unlink(missing_ok=True)
        self.command(f"get {name} incoming")
        return (self._local / "incoming").read_bytes()

    def get_directory(self, name: str) -> dict[str, bytes]:
        shutil.rmtree(self._local / name, ignore_errors=True)
        self.command(f"prompt\nrecurse\nmget {name}\nrecurse\nprompt")
        return {file.name: file.read_bytes() for file in (self._local / name).iterdir()}


class Files:
    """What a directory must contain. No two writes have the same content."""

    def __init__(self, session: Session, directory: str) -> None:
        session.command(f"mkdir {directory}")
        self.writes = 0  # acknowledged
        self.in_doubt: str | None = None  # the file of a `put` that has failed, which may contain anything
        self._directory = directory
        self._contents: dict[str, bytes] = {}
        self._random = random.Random(directory)

    def write(self, session: Session, name: str, size: int | None = None) -> None:
        assert self.in_doubt in (None, name)
        data = self._random.randbytes(size or self._random.randrange(16, 65536))
        self.in_doubt = name
        session.put(f"{self._directory}/{name}", data)
        self._contents[name], self.in_doubt = data, None
        self.writes += 1

    def verify(self, session: Session) -> None:
        found = session.get_directory(self._directory)
        for name in sorted({*found, *self._contents} - {self.in_doubt}):
            if found.get(name) != self._contents.get(name):
                sizes = [len(files[name]) if name in files else "no" for files in (found, self._contents)]
                raise Failure(f"{self._directory}/{name} differs: {sizes[0]} bytes read, {sizes[1]} acknowledged")
