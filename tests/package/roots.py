"""Minimal Debian roots. mmdebstrap makes each one once; a test changes only an overlay on top of it."""

import os
import pathlib
import shutil
import stat
import subprocess

import testbed
from testbed import run

CACHE = pathlib.Path(os.environ.get("ETCFS_ROOTS") or testbed.REPO / ".cache/roots").resolve()
ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root",
               "DEBIAN_FRONTEND": "noninteractive",
               **{name: value for name, value in os.environ.items() if name.lower().endswith("_proxy")}}
APT_INSTALL = "apt-get -qq -o Dpkg::Use-Pty=0 install --no-install-recommends"


def minimal(release, packages=(), purpose="build"):
    """The cached root of a release: essential packages, apt and the given ones."""
    path = CACHE / (f"{release}-{purpose}" if packages else release)
    if not path.exists():
        testbed.say(f"creating {path}")
        run([testbed.REPO / "packaging/make-root", release, path, *(f"--include={name}" for name in packages)],
            timeout=1800)
    return path


class Root:
    """An overlay on `base`, mounted inside a bed, which unmounts it at the end."""

    def __init__(self, bed, name, base):
        self.path, upper, work = (bed.dir / f"{name}{suffix}" for suffix in ("", ".upper", ".work"))
        self.wrapper = []  # a command that enters further namespaces
        for directory in (self.path, upper, work):
            directory.mkdir()
        run(["mount", "-t", "overlay", "-o", f"lowerdir={base},upperdir={upper},workdir={work}", name, self.path])
        for kind, point in (("proc", "proc"), ("sysfs", "sys"), ("tmpfs", "dev"), ("tmpfs", "run")):
            run(["mount", "-t", kind, kind, self / point])
        run(["cp", "-a", *(f"/dev/{name}" for name in ("null", "zero", "urandom", "fuse", "loop-control")),
             self / "dev"])
        (self / "dev/fd").symlink_to("/proc/self/fd")
        for minor in range(256):
            os.mknod(self / f"dev/loop{minor}", stat.S_IFBLK | 0o600, os.makedev(7, minor))
        for file in ("etc/hosts", "etc/resolv.conf"):
            shutil.copy(f"/{file}", self / file)
        self.sh("printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d")

    def __truediv__(self, name):
        return self.path / name

    def argv(self, script):
        return [*self.wrapper, "chroot", self.path, "bash", "-euo", "pipefail", "-c", script]

    def sh(self, script, timeout=600):
        """Runs a script inside and returns its output. Any failing command raises BedError."""
        done = subprocess.run(self.argv(script), env=ENVIRONMENT, timeout=timeout, stdin=subprocess.DEVNULL,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace")
        if done.returncode != 0:
            raise testbed.BedError(f"{script}: exit {done.returncode}\n{done.stdout[-30000:]}")
        return done.stdout

    def install(self, *packages):
        return self.sh(f"apt-get -qq update; {APT_INSTALL} {' '.join(packages)}")

    def merge_sbin(self):
        """The .deb and the .rpm need /sbin to be a link to /usr/sbin, which it is not in a root of Debian 11."""
        self.sh("[ -L /sbin ] || { cp -an /sbin/. /usr/sbin; rm -r /sbin; ln -s usr/sbin /sbin; }")

    def copy_in(self, file):
        shutil.copy(file, self / "tmp")
        return f"/tmp/{file.name}"

    def etcfs_files(self):
        return sorted(self.sh("find / -xdev \\( -path /tmp -o -path /mnt \\) -prune -o -name '*etcfs*' -print").split())
