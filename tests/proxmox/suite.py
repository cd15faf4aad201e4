#!/usr/bin/env python3
"""Drives the Proxmox plugin through Proxmox's own library, on two nodes on which QEMU writes and verifies. Needs root.

The library is not part of this repository. Clone https://git.proxmox.com/git/pve-storage.git and pve-common.git. For
Proxmox VE 8, check out their branches stable-8 and stable-bookworm.
"""

import argparse
import contextlib
import os
import random
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import testbed
from guest import Guest
from testbed import bin_dir, run
from testbed.proxmox import real_library

sys.path.append(str(testbed.REPO / "tests/e2e"))
from test_proxmox import MIB, Disks, PluginCase  # noqa: E402, F401

DISK_MIB = 32  # above 16 MiB, so that it has allocation clusters
# Takes the place of etcfsctl. It kills its process group at one of its runs: after a delay, or else at its end.
KILLER = """#!/bin/sh
read -r left delay <"$0.plan"
echo "$((left - 1)) $delay" >"$0.plan"
[ "$left" = 0 ] || exec '{program}' "$@"
[ -z "$delay" ] || {{ sleep "$delay"; kill -KILL 0; }} &
'{program}' "$@"
kill -KILL 0
"""


class GuestCase(PluginCase):
    device_size = "2G"
    mount_args = ("--fence-agent", "command:/bin/true")  # the tests kill the daemon of a failed node

    def used_disk(self, vmid):
        """Returns a new disk with data, and its contents."""
        disk = self.one.alloc(vmid, DISK_MIB)
        with Guest(self.one.image(disk), DISK_MIB) as guest:
            guest.write(20)
        return disk, guest.contents

    def verify(self, host, volid, contents, snapshot=None):
        with Guest(host.image(volid, snapshot), DISK_MIB, contents, read_only=True) as guest:
            guest.verify()

    @contextlib.contextmanager
    def bystander(self, host):
        """A guest that writes throughout."""
        disk = host.alloc(999, DISK_MIB)
        with Guest(host.image(disk), DISK_MIB) as guest, guest.busy():
            yield
        self.verify(self.two, disk, guest.contents)


class Guests(GuestCase):
    def test_snapshots_clones_and_a_migration_under_a_running_guest(self):
        one, two = self.one, self.two
        disk = one.alloc(100, DISK_MIB)
        states = {}
        with self.bystander(two):
            with Guest(one.image(disk), DISK_MIB) as guest:
                for name in ("first", "second", "third"):
                    with guest.busy():
                        before = guest.contents
                        two("volume_snapshot", disk, f"{name}-busy")
                        self.assertEqual(DISK_MIB * MIB, two.sizes(100)[disk])
                    self.verify(two, disk, guest.possible_since(before), f"{name}-busy")
                    one("volume_snapshot", disk, name)
                    states[name] = guest.contents
                with guest.busy():
                    self.fails("has a file of the volume open", two, "volume_snapshot_rollback", disk, "first")
                    self.fails("has a file of the volume open", one, "vdisk_free", disk)
                    clone = two("vdisk_clone", disk, 101, "second")
                    two("volume_snapshot_delete", disk, "second", 1)
                self.assertEqual(1, one("volume_resize", disk, 2 * DISK_MIB * MIB, 1))
                guest.command(f"truncate {2 * DISK_MIB}M")
                self.eventually(2 * DISK_MIB * MIB, lambda: two.sizes(100)[disk])
            with Guest(two.image(disk), DISK_MIB, guest.contents) as migrated:
                migrated.write(20)
                migrated.verify()
            for name in ("first", "third"):
                one("volume_snapshot_rollback", disk, name)
                self.verify(two, disk, states[name])
            self.verify(one, clone, states["second"])

    def test_a_host_dies(self):
        disk, contents = self.used_disk(100)
        template = self.one("vdisk_create_base", disk)
        clone = self.one("vdisk_clone", template, 101)
        with self.bystander(self.two):
            guest = Guest(self.one.image(clone), DISK_MIB, contents)
            with guest.busy(may_die=True):
                self.two("volume_snapshot", clone, "before")
                guest.send_signal(signal.SIGKILL)
                self.bed.kill("a")
            guest.wait()
            self.assertNotIn('"active":1', self.one.attempt("storage_info").stdout)
            self.two("volume_snapshot", clone, "after")
            with Guest(self.two.image(clone), DISK_MIB, guest.contents) as restarted:
                restarted.verify()
                restarted.write(20)
            self.bed.remount("a")
            self.verify(self.one, clone, restarted.contents)
            self.verify(self.one, clone, guest.contents, "after")
            self.verify(self.one, template, contents)

    def test_a_container(self):
        disk = self.one.alloc(200, 64)
        root = self.bed.dir / "container"
        root.mkdir()

        @contextlib.contextmanager
        def mounted(path, options="loop"):
            run(["mount", "-o", options, path, root])
            try:
                yield
            finally:
                run(["umount", root])

        run(["mkfs.ext4", "-q", self.one.image(disk)])
        self.assertEqual(1, self.one("volume_snapshot_needs_fsfreeze", disk))
        with mounted(self.one.image(disk)):
            (root / "file").write_text("kept")
            run(["fsfreeze", "--freeze", root])
            try:
                self.one("volume_snapshot", disk, "vzdump")
            finally:
                run(["fsfreeze", "--unfreeze", root])
            (root / "file").write_text("later")
            self.fails("has a file of the volume open", self.two, "volume_snapshot_rollback", disk, "vzdump")
        with mounted(self.two.image(disk, "vzdump"), "loop,ro,noload"):
            self.assertEqual("kept", (root / "file").read_text())
        self.one("volume_snapshot_rollback", disk, "vzdump")
        template = self.one("vdisk_create_base", disk)
        with mounted(self.two.image(template), "loop,noload"):  # as in pct, losetup must fall back to read-only
            self.assertEqual("kept", (root / "file").read_text())

    def test_export_import_and_plain_files(self):
        one, two, stream = self.one, self.two, self.bed.dir / "stream"
        disk, contents = self.used_disk(100)
        one("volume_export", f">{stream}", disk, "raw+size")
        (self.bed.dir / "huge").write_bytes((1 << 63).to_bytes(8, "little"))  # a header alone
        self.fails("cannot resize", two, "volume_import", f"<{self.bed.dir}/huge", disk, "raw+size", None, None, 0, 1)
        self.verify(one, disk, contents)
        imported = two("volume_import", f"<{stream}", disk, "raw+size", None, None, 0, 1)
        self.assertEqual("san:100/vm-100-disk-1.raw", imported)
        self.bed.kill("b")
        self.bed.remount("b")
        self.verify(one, imported, contents)
        template = two("volume_import", f"<{stream}", "san:101/base-101-disk-0.raw", "raw+size")
        self.verify(two, one("vdisk_clone", template, 102), contents)

        drive = one("vdisk_alloc", "san", 100, "qcow2", "vm-100-cloudinit.qcow2", 4096)
        self.assertEqual([4 * MIB, "qcow2"], two.results("volume_size_info", drive)[:2])
        backup = "backup/vzdump-qemu-100-2027_01_01-00_00_00.vma.zst"
        for name in ("iso/debian.iso", backup):
            one.image(f"san:{name}").write_text("data")
        self.assertEqual(["san:iso/debian.iso"], [item["volid"] for item in two("volume_list", "san", None, "iso")])
        mark = Path(f"{two.image(f'san:{backup}')}.protected")
        mark.touch()
        self.fails("protected", one, "vdisk_free", f"san:{backup}")
        mark.unlink()
        for name in ("iso/debian.iso", backup):
            one("vdisk_free", f"san:{name}")


class Interruptions(GuestCase):
    """Each test kills one operation during and after each of its runs of etcfsctl, and then repeats it."""

    def setUp(self):
        super().setUp()
        self.killer = self.bed.dir / "killer/etcfsctl"
        self.killer.parent.mkdir(mode=0o755, exist_ok=True)
        self.killer.write_text(KILLER.format(program=(bin_dir() / "etcfsctl").resolve()))
        self.killer.chmod(0o755)

    def interrupt(self, trial):
        """`trial` gets a function that makes a call on the first host, which may be killed."""
        def killed_call(*arguments):
            nonlocal killed
            self.killer.with_suffix(".plan").write_text(f"{step} {delay}\n")
            usual, self.one.search_path = self.one.search_path, f"{self.killer.parent}:{self.one.search_path}"
            done = self.one.attempt(*arguments)
            self.one.search_path = usual
            self.assertIn(done.returncode, (0, -signal.SIGKILL), done.stderr)
            killed = done.returncode != 0

        killed, step = True, 0
        with self.bystander(self.two):
            while killed:
                for delay in (f"{random.uniform(0.01, 0.04):.3f}", f"{random.uniform(0.04, 0.12):.3f}", ""):
                    trial(killed_call)
                    for volid in set(self.two.sizes()) - {"san:999/vm-999-disk-0.raw"}:
                        self.two("vdisk_free", volid)
                step += 1
        self.assertGreater(step, 1)

    def test_alloc(self):
        def trial(killed_call):
            arguments = ("vdisk_alloc", "san", 100, "raw", "vm-100-disk-0.raw", 1024)
            killed_call(*arguments)
            if not self.two.sizes(100):
                self.two(*arguments)
            self.assertEqual([MIB], list(self.two.sizes(100).values()))
        self.interrupt(trial)

    def test_free(self):
        def trial(killed_call):
            disk, contents = self.used_disk(100)
            self.one("volume_snapshot", disk, "old")
            clone = self.one("vdisk_clone", disk, 101, "old")
            killed_call("vdisk_free", disk)
            self.two("vdisk_free", disk)
            self.verify(self.two, clone, contents)
        self.interrupt(trial)

    def test_snapshot_and_its_removal(self):
        def trial(killed_call):
            disk, contents = self.used_disk(100)
            killed_call("volume_snapshot", disk, "s")
            self.two("volume_snapshot_delete", disk, "s", 0)
            self.assertRegex(self.two.attempt("volume_snapshot", disk, "s").stderr, "^$|exists")
            self.verify(self.two, disk, contents, "s")
            killed_call("volume_snapshot_delete", disk, "s", 0)
            self.two("volume_snapshot_delete", disk, "s", 0)
            self.verify(self.two, disk, contents)
        self.interrupt(trial)

    def test_rollback(self):
        def trial(killed_call):
            disk, contents = self.used_disk(100)
            self.one("volume_snapshot", disk, "s")
            with Guest(self.two.image(disk), DISK_MIB, contents) as guest:
                guest.write(10)
            killed_call("volume_snapshot_rollback", disk, "s")
            self.two("volume_snapshot_rollback", disk, "s")
            self.verify(self.two, disk, contents)
        self.interrupt(trial)

    def test_template(self):
        def trial(killed_call):
            disk, contents = self.used_disk(100)
            killed_call("vdisk_create_base", disk)
            self.verify(self.two, self.two("vdisk_clone", self.two("vdisk_create_base", disk), 101), contents)
        self.interrupt(trial)

    def test_clone(self):
        def trial(killed_call):
            disk, contents = self.used_disk(100)
            killed_call("vdisk_clone", disk, 101)
            for volid in (disk, *self.two.sizes(101)):
                self.verify(self.two, volid, contents)
        self.interrupt(trial)

    def test_reassign(self):
        def trial(killed_call):
            disk, contents = self.used_disk(100)
            arguments = ("rename_volume", disk, 101, "vm-101-disk-0.raw")
            killed_call(*arguments)
            self.verify(self.two, self.two(*arguments), contents)
        self.interrupt(trial)

    def test_import(self):
        stream = self.bed.dir / "stream"
        disk, contents = self.used_disk(100)
        self.one("volume_export", f">{stream}", disk, "raw+size")

        def trial(killed_call):
            arguments = ("volume_import", f"<{stream}", "san:101/vm-101-disk-0.raw", "raw+size", None, None, 0, 1)
            killed_call(*arguments)
            self.verify(self.two, self.two(*arguments), contents)
        self.interrupt(trial)


def main():
    parser = argparse.ArgumentParser(prog="./dev suite proxmox", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("storage", type=Path, metavar="PVE_STORAGE", help="a checkout of pve-storage")
    parser.add_argument("common", type=Path, metavar="PVE_COMMON", help="a checkout of pve-common")
    parser.add_argument("tests", nargs="*", metavar="CLASS[.TEST]", help="Disks, Guests or Interruptions; default: all")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("run it as root")
    testbed.isolate_mounts()
    scratch = Path(tempfile.mkdtemp())
    try:
        PluginCase.library = real_library(arguments.storage, arguments.common, scratch)
        sys.argv[1:] = arguments.tests
        testbed.main(scale=5)
    except testbed.BedError as error:
        parser.error(str(error))
    finally:
        shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
