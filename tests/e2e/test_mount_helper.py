#!/usr/bin/env python3
"""mount(8) with EtcFS's helpers: filesystem types, remounts and the mount table."""

import errno
import json
import os

import testbed
from testbed import bin_dir, run

TYPES = ("etcfs", "fuse.etcfs", "fuseblk.etcfs")


class MountHelper(testbed.Case):
    nodes = ("a",)
    device_size = "256M"

    def shell(self, script, point, fstab=""):
        """Runs a script in a mount namespace that has the helpers and this fstab. Returns (status, output)."""
        sbin = self.bed.dir / "sbin"
        if not sbin.exists():
            sbin.mkdir()
            for helper in bin_dir().resolve().glob("*mount.*"):
                (sbin / helper.name).symlink_to(helper)
        (self.bed.dir / "fstab").write_text(fstab)
        env = {**os.environ, "M": str(point), "LIBMOUNT_FSTAB": str(self.bed.dir / "fstab"),
               "LIBMOUNT_UTAB": str(self.bed.dir / "utab")}
        script = f"mount -t overlay overlay -o lowerdir={sbin}:/usr/sbin /usr/sbin; {script}"
        done = run(["unshare", "--mount", "--propagation", "private", "sh", "-euc", script], env=env, check=False)
        return done.returncode, done.stdout.strip()

    def fstab(self, node, kind="etcfs", options="defaults"):
        return (f"{self.bed.endpoints}:/{self.bed.fs} {self.bed.mountpoint(node)} {kind} "
                f"{options},device={self.bed.device},node=node-{node},_netdev 0 0\n")

    def test_every_type_mounts_once_and_remounts(self):
        for kind in TYPES:
            point = self.bed.mountpoint(kind)
            point.mkdir()
            options = ('ro,strictatime,acl,user_xattr,lazytime,ttl=5s,context="system_u:object_r:tmp_t:s0:c1,c2",'
                       f"log-file={self.bed.log('node-' + kind)}")
            said = self.shell('mount "$M"; mount -a; findmnt -no VFS-OPTIONS "$M"; mount "$M" || echo $?; '
                              f'mount -o remount,rw "$M"; echo hello >"$M/{kind}"; '
                              'findmnt -no VFS-OPTIONS "$M"; umount "$M" 2>/dev/null',
                              point, self.fstab(kind, kind, options))
            warnings = ("etcfs: warning: option 'strictatime' is not supported, and is read as 'relatime'\n"
                        "etcfs: warning: option 'lazytime' has no effect: times are stored like other changes\n")
            self.assertEqual((0, f"{warnings}ro,nodiratime,relatime\n"
                                 f"{warnings}etcfs: {self.bed.endpoints}:/{self.bed.fs} is already mounted on "
                                 f"{point}\n32\n{warnings}rw,nodiratime,relatime"), said)
            self.assertEqual("hello\n", (self.a / kind).read_text())

    def test_remount_with_and_without_fstab(self):
        for fstab in ("", self.fstab("a")):
            script = 'mount -o remount,ro,nosuid,relatime "$M"; findmnt -no VFS-OPTIONS "$M"'
            warning = "etcfs: warning: option 'relatime' has no effect in a remount; unmount and mount again"
            self.assertEqual((0, f"{warning}\nro,nosuid,noatime"), self.shell(script, self.a, fstab))
            with self.assertRaises(OSError) as refused:
                (self.a / "f").write_text("x")
            self.assertEqual(errno.EROFS, refused.exception.errno)
            self.assertEqual((0, ""), self.shell('mount -o remount,rw,ttl=3000ms,hard "$M"', self.a, fstab))
            (self.a / "f").write_text("x")

    def test_refused_remount_names_the_cause_and_changes_nothing(self):
        for option in ("ttl=9", "node=other", "device=/dev/null", "sync", "dirsync", "soft", "discard"):
            status, said = self.shell(f'mount -o remount,ro,{option} "$M"', self.a)
            self.assertEqual(32, status, said)
            self.assertIn(f"a remount cannot change option '{option.partition('=')[0]}'", said)
        with open(self.a / "open", "w"):
            status, said = self.shell('mount -o remount,ro "$M"', self.a)
        self.assertEqual(32, status, said)
        self.assertIn("busy", said)
        self.assertEqual(0, os.statvfs(self.a).f_flag & os.ST_RDONLY)

    def test_remount_read_only_is_durable(self):
        data = os.urandom(3 << 20)
        for option in ("fuseblk", "nofuseblk"):
            point = self.bed.mount(option, "-o", option)
            (point / option).write_bytes(data)
            run([bin_dir() / "mount.etcfs", "none", point, "-o", "remount,ro"])
            self.bed.kill(option)
            self.assertEqual(data, (self.a / option).read_bytes())

    def test_busy_umount_falls_back_to_read_only(self):
        point = self.bed.mount("busy", "-o", "nosuid")
        run([bin_dir().resolve() / "umount.fuseblk.etcfs", point, "-r"], cwd=point)
        self.assertEqual(os.ST_RDONLY | os.ST_NOSUID | os.ST_NOATIME, os.statvfs(point).f_flag)

    def extents(self, path):
        return len(json.loads(self.bed.ctl("extents", path, "--json").stdout)["extents"])

    def fragment(self, directory):
        directory.mkdir()
        with open(directory / "f", "wb", 0) as one, open(directory / "g", "wb", 0) as two:
            for file in (one, two) * 32:
                file.write(b"x" * 4096)
                os.fsync(file.fileno())

    def test_background_defragmentation_follows_the_remount(self):
        """The read-only node starts first, so its files are due first."""
        paused = self.bed.mount("paused")
        self.fragment(paused / "paused")
        run([bin_dir() / "mount.etcfs", "none", paused, "-o", "remount,ro"])
        before = self.extents("/paused/f")
        self.assertGreater(before, 8)
        resumed = self.bed.mount("resumed", "-o", "ro")
        run([bin_dir() / "mount.etcfs", "none", resumed, "-o", "remount,rw"])
        self.fragment(resumed / "resumed")
        testbed.wait_for("the defragmentation", lambda: self.extents("/resumed/f") <= 8, 120, 1)
        self.assertEqual(before, self.extents("/paused/f"))


if __name__ == "__main__":
    testbed.main()
