#!/usr/bin/env python3
"""ACLs, set-id bits, user namespaces and inode flags. Most expected values come from ext4, in the same run."""

import ctypes
import itertools
import json
import os
import stat
import subprocess
import time

import testbed
from testbed import run
from testbed.linux_calls import as_namespace_root, as_user, checked, outcome
from testbed.workers import opened

OWNER, STRANGER, GROUP = 1000, 1001, 2000


def through(flags, call):
    def change(path):
        with opened(path, flags) as fd:
            return call(fd)
    return change


def copy_into(path):
    with opened(path, os.O_RDWR) as fd:
        return os.copy_file_range(fd, fd, 1, 0, 2)


UTIME_NOW, UTIME_OMIT = (1 << 30) - 1, (1 << 30) - 2


def set_times(atime, mtime):
    times = (ctypes.c_long * 4)(0, atime, 0, mtime)
    return lambda path: checked("utimensat", testbed.AT_FDCWD, os.fsencode(path), times, 0)


CHANGES = {
    "write": through(os.O_WRONLY, lambda fd: os.write(fd, b"x")),
    "append": through(os.O_WRONLY | os.O_APPEND, lambda fd: os.write(fd, b"x")),
    "o_trunc": through(os.O_WRONLY | os.O_TRUNC, lambda fd: None),
    "ftruncate": through(os.O_WRONLY, lambda fd: os.ftruncate(fd, 1)),
    "fallocate": through(os.O_WRONLY, lambda fd: os.posix_fallocate(fd, 0, 8192)),
    "copy": copy_into,
    "truncate": lambda path: os.truncate(path, 1),
    "chown": lambda path: os.chown(path, OWNER, -1),
    "chown_nothing": lambda path: os.chown(path, -1, -1),
    "chmod": lambda path: os.chmod(path, 0o6755),
    "touch": os.utime,
    "touch_atime": set_times(UTIME_NOW, UTIME_OMIT),
    "touch_mtime": set_times(UTIME_OMIT, UTIME_NOW),
    "utime": lambda path: os.utime(path, (1, 1)),
    "setxattr": lambda path: os.setxattr(path, "user.x", b"1"),
}


def make_file(path, mode, uid=OWNER, gid=GROUP):
    path.write_bytes(b"data")
    os.chown(path, uid, gid)
    os.chmod(path, mode)


def state(path):
    found = os.lstat(path)
    names = sorted(os.listxattr(path, follow_symlinks=False))
    return oct(found.st_mode), found.st_uid, found.st_gid, [(name, os.getxattr(path, name).hex()) for name in names]


class Permissions(testbed.Case):
    nodes = ("a", "b")

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.ext4 = cls.bed.mountpoint("ext4")
        cls.ext4.mkdir()
        device = cls.bed.make_device("64M", "ext4.img")
        run(["mkfs.ext4", "-q", device])
        run(["mount", device, cls.ext4])

    def assert_as_ext4(self, script):
        """script(here, there) returns a dict. Both arguments are one directory, through two nodes on EtcFS."""
        name = self._testMethodName
        for top in (self.ext4, self.a):
            (top / name).mkdir()
            os.chmod(top / name, 0o777)
        expected, got = script(self.ext4 / name, self.ext4 / name), script(self.a / name, self.b / name)
        self.assertGreater(len(expected), 0)
        self.assertEqual([], [(key, expected[key], got.get(key)) for key in expected if expected[key] != got.get(key)])

    def test_set_id_bits(self):
        users = {"root": (0, []), "owner": (OWNER, []), "stranger": (STRANGER, []),
                 "member": (STRANGER, [*range(5, 1500), GROUP])}
        cases = list(itertools.product(CHANGES, (0o4666, 0o2666, 0o2676, 0o6777)))

        def script(here, there):
            results = {}
            for user, (uid, groups) in users.items():
                files = {f"{user}-{change}-{mode:o}": (CHANGES[change], mode) for change, mode in cases}
                for name, (_, mode) in files.items():
                    make_file(here / name, mode)
                said = as_user(uid, lambda: {n: outcome(c, there / n) for n, (c, _) in files.items()}, groups=groups)
                results.update({name: (said[name], state(there / name), state(here / name)) for name in files})
            return results
        self.assert_as_ext4(script)

    def test_inheritance(self):
        def create_all(top):
            os.umask(0o027)
            os.close(os.open(top / "file", os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o6776))
            os.mkdir(top / "dir", 0o775)
            os.mkfifo(top / "fifo", 0o666)
            os.symlink("file", top / "link")
            with opened(top, os.O_TMPFILE | os.O_WRONLY) as fd:
                testbed.link_open_file(fd, top / "tmp")

        def script(here, there):
            results = {}
            for n, (mode, acl) in enumerate(itertools.product((0o777, 0o2777), ("", "d:o::r", "d:u:7:rw,d:g:8:rx"))):
                (here / str(n)).mkdir()
                os.chown(here / str(n), 0, GROUP)
                os.chmod(here / str(n), mode)
                if acl:
                    run(["setfacl", "-m", acl, here / str(n)])
                self.assertIsNone(as_user(OWNER, create_all, there / str(n)))
                results.update({(n, path.name): state(path) for path in (here / str(n)).iterdir()})
            return results
        self.assert_as_ext4(script)

    def test_acl_changes_apply_on_the_other_node_at_once(self):
        commands = [f"setfacl -m u:{STRANGER}:rx", f"setfacl -m u:{STRANGER}:-,u:7:rx", f"setfacl -m u:{STRANGER}:rwx",
                    "chmod g=", "chmod g=rx", f"setfacl -x u:{STRANGER}", "setfacl -m g:77:w", "setfacl -b",
                    "setfacl -m o::r", "setfacl -k"]

        def rights(path):
            return [os.access(path, right) for right in (os.R_OK, os.W_OK, os.X_OK)]

        def script(here, there):
            make_file(here / "file", 0o2700)
            (here / "dir").mkdir(0o700)
            os.chown(here / "dir", OWNER, GROUP)
            results = {}
            for name, command in itertools.product(("file", "dir"), commands):
                run([*command.split(), here / name], user=OWNER, group=OWNER, extra_groups=[])
                results[name, command] = as_user(STRANGER, rights, there / name, groups=[77]), state(there / name)
            return results
        self.assert_as_ext4(script)

    def test_a_new_mode_applies_beside_a_writer(self):
        """Each write makes the kernel discard the replies that it has overtaken."""
        for name, step in {"overwritten": "sysseek(F, 0, 0)", "extended": "0"}.items():
            make_file(self.a / name, 0o600)
            script = f"open F, '+<', shift; {step}, syswrite F, 'x' while 1"
            writer, wrong = subprocess.Popen(["perl", "-e", script, self.b / name]), []
            try:
                for number in range(40):
                    os.chmod(self.a / name, 0o604 if number % 2 else 0o600)
                    if as_user(STRANGER, os.access, self.b / name, os.R_OK) != bool(number % 2):
                        wrong.append(number)
            finally:
                writer.kill()
                writer.wait()
            self.assertEqual([], wrong, name)

    def test_an_acl_cached_before_a_restart_is_invalidated(self):
        make_file(self.b / "granted", 0o600)
        run(["setfacl", "-m", f"u:{STRANGER}:r,u:7:r", self.b / "granted"])
        with opened(self.a / "granted", os.O_RDONLY):
            self.assertTrue(as_user(STRANGER, os.access, self.a / "granted", os.R_OK))
            self.bed.kill_serving("a")
            time.sleep(4)  # the previous process's attributes expire; an ACL does not
            run(["setfacl", "-x", f"u:{STRANGER}", self.b / "granted"])
            os.rename(self.b / "granted", self.b / "revoked")
            time.sleep(4)  # without contention, a lookup's attributes are cached
            self.assertFalse(as_user(STRANGER, os.access, self.a / "revoked", os.R_OK))

    def test_root_of_a_user_namespace(self):
        calls = {**CHANGES, "unlink": os.unlink, "rename": lambda path: os.rename(path, f"{path}.new")}
        owners = ((100005, 100005), (100005, 5), (5, 100005))

        def script(here, there):
            os.chmod(here, 0o1777)
            files = {f"{name}-{uid}-{gid}": (call, uid, gid) for name, call in calls.items() for uid, gid in owners}
            for name, (_, uid, gid) in files.items():
                make_file(here / name, 0o6660, uid, gid)
            said = as_namespace_root("0 100000 65536", lambda: {n: outcome(f[0], there / n) for n, f in files.items()})
            return {name: (said[name], outcome(state, here / name)) for name in files}
        self.assert_as_ext4(script)

    def test_trusted_attributes_are_listed_for_the_administrator_only(self):
        (self.a / "marked").touch()
        for name in ("trusted.t", "user.u"):
            os.setxattr(self.a / "marked", name, b"1")
        self.assertEqual(["trusted.t", "user.u"], os.listxattr(self.b / "marked"))
        self.assertEqual(["user.u"], as_user(OWNER, os.listxattr, self.b / "marked"))
        self.assertEqual(["user.u"], as_namespace_root("0 0 65536", lambda: os.listxattr(self.b / "marked")))

    def test_inode_flags(self):
        calls = {**CHANGES, "link": lambda path: os.link(path, f"{path}.link"),
                 "create": lambda path: (path / "new").touch(), "unlink_in": lambda path: os.unlink(path / "old"),
                 "move_in": lambda path: os.rename(path.parent / "spare", path / "spare"),
                 "rename": lambda path: os.rename(path, f"{path}.new"),
                 "remove": lambda path: (os.rmdir if path.is_dir() else os.unlink)(path)}

        def script(here, there):
            results = {}
            for flag in "ia":
                (here / f"dir-{flag}").mkdir()
                for name in (f"dir-{flag}/old", f"file-{flag}", "spare"):
                    make_file(here / name, 0o666)
                for name in (f"dir-{flag}", f"file-{flag}"):
                    results[name] = run(["chattr", f"+{flag}", here / name], user=OWNER, check=False).returncode
                    run(["chattr", f"+{flag}", here / name])
                    self.assertIn(flag, run(["lsattr", "-d", there / name]).stdout.split()[0])
                    results.update({(name, what): outcome(call, there / name) for what, call in calls.items()})
                    run(["chattr", f"-{flag}", there / name])
                    os.rename(here / name, here / f"{name}.free")
            return results
        self.assert_as_ext4(script)


class Upgrade(testbed.Case):
    nodes = ("a", "b")
    mkfs_args = ("--no-features",)

    def test_features_are_enabled_under_running_mounts(self):
        path = self.a / "f"
        make_file(path, 0o600)
        for command in (["setfacl", "-m", f"u:{STRANGER}:r"], ["chattr", "+i"]):
            self.assertEqual(1, run([*command, path], check=False).returncode)
        run(["setfacl", "-m", "g::r", path])
        self.assertEqual((0o640, []), (stat.S_IMODE(path.stat().st_mode), os.listxattr(path)))

        # A member of release 0.1: epoch 1, and a heartbeat with a TTL of 16 s that announces no feature.
        etcdctl = ["etcdctl", "--endpoints", self.bed.endpoints]
        keys = run([*etcdctl, "get", "--prefix", "--keys-only", ""]).stdout.split()
        prefix = next(key for key in keys if key.endswith("/super")).removesuffix("super")
        for kind, value in (("epoch", b"\x08\x01"), ("beat", b"\x08\x01\x48\xff\x7f")):
            run([*etcdctl, "put", f"{prefix}{kind}/old", os.fsdecode(value)])
        refused = self.bed.ctl("upgrade", check=False)
        self.assertEqual(1, refused.returncode)
        self.assertIn("mounted by an older release: old. Install this release on each", refused.stdout)
        run([*etcdctl, "put", f"{prefix}epoch/old", "\x08\x02"])

        self.assertEqual([], self.bed.status()["features"])
        features = ["acl", "inode-flags", "stamps", "volumes", "extent-ranges", "full-chunks", "metadata-quota",
                    "peer-channel", "volume-overwrite", "volume-changes", "retention", "replication", "owner-quota",
                    "checksums", "clusters", "map-runs", "adoption", "xxh3", "copy-settings", "owner-metadata",
                    "open-guard", "snapshot-groups"]
        for changed in (True, False):
            self.assertEqual({"fs": "test", "changed": changed, "features": features},
                             json.loads(self.bed.ctl("upgrade", "--json").stdout))
        self.assertEqual(features, self.bed.status()["features"])
        self.assertEqual("EACCES", as_user(STRANGER, (self.b / "f").read_bytes))
        run(["setfacl", "-m", f"u:{STRANGER}:r", path])
        self.assertEqual(b"data", as_user(STRANGER, (self.b / "f").read_bytes))


if __name__ == "__main__":
    testbed.main()
