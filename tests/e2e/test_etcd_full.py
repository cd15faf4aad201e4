#!/usr/bin/env python3
"""An etcd that runs full: what our own ceiling does, and the way out of the alarm NOSPACE."""

import contextlib
import errno
import os
import subprocess
import sys
import time

import testbed
from testbed import run, wait_for

QUOTA_MB = 64
# A process of its own: whoever has a file open and starts another process closes it there, which waits.
WRITER = """
import os, sys
fd = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY)
os.write(fd, b"before")
os.fsync(fd)
print("ready", flush=True)
sys.stdin.readline()
os.pwrite(fd, bytes.fromhex(sys.argv[2]), 0)
os.fsync(fd)
print("done", flush=True)
"""
MB = 1 << 20


class Bed(testbed.Case):
    nodes = ("a", "b")
    etcd_args = ("--quota-backend-bytes", str(QUOTA_MB * MB))
    mount_args = ("--etcd-quota", f"{QUOTA_MB}M")

    def etcdctl(self, *args, **kw):
        return run(["etcdctl", "--command-timeout=60s", "--endpoints", self.bed.endpoints, *args], **kw)

    def used(self):
        return self.bed.status()["etcd"]["db_used_bytes"]

    def epochs(self):
        return self.etcdctl("get", "--prefix", f"/etcfs/{self.bed.fs}/epoch/").stdout


class Ceiling(Bed):
    def test_creating_ends_before_etcd_is_full_and_goes_on_by_itself(self):
        old = self.a / "old"

        def has_room():  # the other test may have left the database full until the next compaction
            with contextlib.suppress(OSError):
                return old.write_bytes(b"x" * 10_000)
        wait_for("room", has_room, 40, 0.1)
        made = []
        with self.assertRaises(OSError) as raised:
            for i in range(5000):
                path = self.a / f"big{i}"
                path.touch()
                made.append(path)
                os.setxattr(path, "user.much", os.urandom(30_000))
                if i % 10 == 0:  # what waits to be committed is no part of the quota
                    testbed.run(["sync", path])
        self.assertEqual(errno.ENOSPC, raised.exception.errno)
        print(f"{len(made)} files, {self.used() / MB:.1f} MiB in use", file=sys.stderr)
        self.assertLess(self.used(), 0.95 * QUOTA_MB * MB)
        (self.bed.dir / "stale.toml").write_text('etcd-quota = "8M"\n')
        self.assertIn("etcd's own quota is 64",
                      self.bed.ctl("doctor", "--config", self.bed.dir / "stale.toml", check=False).stdout)

        def refused(top):
            try:
                (top / "more").touch()
            except OSError as e:
                return e.errno == errno.ENOSPC
            (top / "more").unlink()
            return False
        wait_for("the other node to refuse", lambda: refused(self.b), 40, 0.1)
        with open(old, "r+b") as f:  # needs no more records
            f.write(b"new")
            f.flush()
            os.fsync(f.fileno())
        self.assertEqual(b"newxx", (self.b / "old").read_bytes()[:5])
        old.rename(self.a / "older")
        for path in made[:len(made) // 2]:
            path.unlink()
        wait_for("creating to go on", lambda: not refused(self.a) and not refused(self.b), 40, 0.1)
        for path in made[len(made) // 2:]:
            path.unlink()
        wait_for("the size to fall", lambda: self.used() < 0.3 * QUOTA_MB * MB, 40, 0.1)


class Extents(Bed):
    etcd_args = ("--quota-backend-bytes", str(8 * MB))
    mount_args = ()  # the nodes learn the quota from etcd
    login = ()

    def test_scattered_writes_are_refused_and_the_accepted_ones_commit(self):
        for batch in range(46):  # three quarters of the quota
            puts = "".join(f"put foreign/{batch}/{i} {'y' * 1100}\n" for i in range(100))
            subprocess.run(["etcdctl", "--endpoints", self.bed.endpoints, *self.login, "txn"], input=f"\n{puts}\n\n",
                           text=True, capture_output=True, check=True)
        accepted = 0
        with open(self.a / "image", "wb", buffering=0) as image:
            with self.assertRaises(OSError) as raised:
                while True:
                    os.pwrite(image.fileno(), b"data", accepted * MB)
                    accepted += 1
            self.assertEqual(errno.ENOSPC, raised.exception.errno)
            os.pwrite(image.fileno(), b"over", 0)
            os.fsync(image.fileno())
        self.bed.wait_for_log("a", "etcd's database is nearly full")
        with open(self.b / "image", "rb") as image:
            self.assertEqual([b"over", b"data", b""],
                             [os.pread(image.fileno(), 4, n * MB) for n in (0, accepted - 1, accepted)])
        self.assertEqual("", self.etcdctl(*self.login, "alarm", "list").stdout.strip())


class ExtentsWithoutRoot(Extents):
    """As in docs/install.md. etcd 3.5 then lets the nodes call neither Status nor Compact."""

    nodes = ()
    etcd_args = (*Extents.etcd_args, "--auto-compaction-retention", "2s", "--bcrypt-cost", "4")
    login = ("--user", "root:secret")

    def setUp(self):
        password = self.bed.enable_auth()
        self.addCleanup(self.bed.disable_auth)
        for node in "ab":
            self.bed.mount(node, "--user", "app", "--password-file", password, "--external-compaction")
            self.addCleanup(self.bed.umount, node)
            setattr(self, node, self.bed.mountpoint(node))


class Alarm(Bed):
    QUOTA_REACHED = ("etcd's database has reached its quota: operations that need a commit wait. "
                     "Run etcfsctl rescue, defragment etcd's members and disarm the alarm")

    def put_foreign(self, megabytes):
        """Somebody else's keys; false once etcd refuses."""
        for i in range(megabytes * 2):
            p = subprocess.run(["etcdctl", "--endpoints", self.bed.endpoints, "put",
                                f"foreign/{time.monotonic_ns()}"], input="y" * (MB // 2), text=True,
                               capture_output=True, check=False)
            if p.returncode != 0:
                self.assertIn("database space exceeded", p.stderr)
                return False
        return True

    def give_etcd_room(self):
        """A test that fails must not leave the nodes waiting."""
        self.etcdctl("del", "--prefix", "foreign/")
        self.etcdctl("compact", str(self.bed.etcd_revision()), check=False)
        self.etcdctl("defrag")
        self.etcdctl("alarm", "disarm")

    def test_nobody_is_fenced_and_nothing_lost_under_the_alarm(self):
        for node in self.nodes:
            self.expect_error(node, self.QUOTA_REACHED)
        self.put_foreign(QUOTA_MB // 2)
        wait_for("the ballast", lambda: self.etcdctl(
            "get", "--prefix", f"/etcfs/{self.bed.fs}/ballast/", "--keys-only").stdout.strip(), 40, 0.1)
        before = self.epochs()
        data = os.urandom(50_000)
        writers = [subprocess.Popen([sys.executable, "-c", WRITER, top / f"f{top.name}", data.hex()],
                                    stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
                   for top in (self.a, self.b)]
        for w in writers:
            self.assertEqual("ready\n", w.stdout.readline())
        self.addCleanup(self.give_etcd_room)
        while self.put_foreign(1):
            pass
        self.assertIn("NOSPACE", self.etcdctl("alarm", "list").stdout)
        for w in writers:
            w.stdin.write("go\n")
            w.stdin.flush()
        time.sleep(7)  # more than two TTLs
        self.assertRegex(self.bed.ctl("doctor", check=False).stdout,
                         r"\nok +dead-nodes .*\nwarning +suspended-node +node-a ")
        self.assertEqual([None, None], [w.poll() for w in writers],
                         "fsync has answered while nothing could be committed")
        self.assertEqual(before, self.epochs(), "somebody was fenced")
        self.assertRegex(self.bed.ctl("rescue").stdout, r"(?s)before, at most .* alarm disarm")
        self.etcdctl("defrag")
        self.etcdctl("alarm", "disarm")
        for w in writers:
            self.assertEqual(("done\n", None), w.communicate(timeout=40))
        self.assertEqual(before, self.epochs())
        for top, other in ((self.a, self.b), (self.b, self.a)):
            self.assertEqual(data, (other / f"f{top.name}").read_bytes())
            (other / f"f{top.name}").unlink()
        self.assertEqual("", self.etcdctl("alarm", "list").stdout.strip())


if __name__ == "__main__":
    testbed.main()
