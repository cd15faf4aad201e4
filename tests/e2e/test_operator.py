#!/usr/bin/env python3
"""etcfsctl's verbs for operators: dead nodes, fence, forget, locks, arenas, destroy and doctor."""

import fcntl
import os
import re
import signal
import socket
import subprocess

import testbed
from ctl_case import CtlCase

MIB = 1 << 20


class Operator(CtlCase):
    nodes = ("a", "b")

    def listed(self):
        return {node["name"]: node for node in self.report("nodes", self.a)["nodes"]}

    def dead_gauges(self):
        text = testbed.http_get(self.bed.metrics_addresses["a"][1], "/metrics")
        return [float(re.search(rf"^etcfs_{name}{{.*}} (.*)", text, re.M)[1])
                for name in ("dead_nodes", "dead_node_bytes")]

    def locks(self, kind, *args):
        return [(lock["path"], lock["state"], lock["mode"], lock["node"], lock.get("pid"))
                for lock in self.report("locks", *args)["locks"] if lock["type"] == kind]

    def test_dead_nodes_hold_space_until_fenced_and_can_then_be_forgotten(self):
        names = ["node-d1", "node-d2"]
        for node in ("d1", "d2"):
            point = self.bed.mount(node)
            (point / node).write_bytes(b"x" * MIB)
            self.ctl("sync", point)
        for node in ("d1", "d2"):
            self.bed.kill(node)
        self.assertEqual(1, self.report("fence", self.a, "node-d1")["fenced_epoch"])
        self.eventually(2, lambda: self.dead_gauges()[0])
        dead = [arena for arena in self.report("arenas", self.a)["arenas"] if arena["state"] == "dead"]
        stuck = sum(16 * MIB - (4096 if arena["arena"] == 0 else 0) for arena in dead) - 2 * (MIB + 4096)
        df = self.report("df", self.a)
        self.assertEqual((stuck, df["free_bytes"] - stuck - 4 * MIB), (df["dead_node_bytes"], df["available_bytes"]))
        self.eventually(df["available_bytes"], lambda: os.statvfs(self.a).f_bavail * 4096)
        self.assertNotIn("node-a: suspended", self.ctl("arenas", self.a).stdout)
        self.assertEqual(len(dead), re.search(r"0 owner (.*)", self.ctl("arenas", self.a).stdout)[1].count("!"))
        self.assertIn(f"etcfsctl fenced node-d1 node-d2 {self.a}\n", self.ctl("status", self.a).stdout)
        self.assertRegex(self.ctl("nodes", self.a).stdout, rf"node-d2 +fenced +2 +[1-9]\d* +{socket.gethostname()} ")
        self.bed.wait_for_log("a", "run 'etcfsctl fenced' node=node-d2 bytes=")
        (self.a / "d1").unlink()  # its blocks are stuck too
        self.eventually([2, stuck + MIB + 4096], self.dead_gauges)

        self.refused("may still write", "forget", self.a, *names)
        self.refused("is mounted", "forget", self.a, "node-b")
        self.refused("no node 'typo'", "fenced", self.a, *names, "typo", "--yes")
        freed = self.report("fenced", *names, self.a, typed="node-d1\nnode-d2\n")["nodes"]
        self.assertEqual(len(dead), sum(node["freed_arenas"] for node in freed))
        preempted = f"/etcfs/{self.bed.fs}/host/node-d2/preempted/machine"
        self.etcdctl("put", preempted, "host")
        self.assertEqual(names, self.report("forget", *self.config("fs"), *names)["forgotten"])
        self.assertEqual(["node-d2"], re.findall(r"etcfsctl fenced (\S+)", self.ctl("forget", self.a, *names).stderr))
        self.assertEqual("host\n", self.etcdctl("get", preempted, "--print-value-only"))
        self.ctl("fenced", self.a, "node-d2", "--yes")
        self.assertEqual("", self.ctl("forget", self.a, *names).stderr)
        self.assertEqual({"node-a", "node-b"}, set(self.listed()))
        self.eventually([0, 0], self.dead_gauges)
        self.assertEqual(b"x" * MIB, (self.bed.mount("d1") / "d2").read_bytes())
        self.bed.umount("d1")
        self.assertEqual(4, self.listed()["node-d1"]["epoch"])

    def test_a_live_node_is_suspended_before_it_is_fenced(self):
        self.refused("nothing was done", "fence", self.a, "node-b", typed="yes\n")
        self.ctl("fence", self.a, "node-b", typed="node-b\n")
        self.bed.wait_for_log("b", "joined node=node-b epoch=3")
        self.assertRegex(self.bed.log("node-b").read_text(), r"(?s)suspended.*this node was fenced")

    def test_advisory_locks(self):
        (self.a / "dir").mkdir()
        (self.a / "dir2").mkdir()
        with open(self.a / "born", "w") as file:
            os.rename(self.a / "born", self.a / "dir2/f\n")
            self.ctl("sync", self.a)
            fcntl.flock(file, fcntl.LOCK_EX)
            for byte in range(600):  # more than one reply of the mount
                fcntl.lockf(file, fcntl.LOCK_EX, 1, 2 * byte)
            held = ("/dir2/f\n", "held", "exclusive", "node-a", os.getpid())
            self.assertEqual([held] * 600, self.locks("posix", self.a))
            self.assertEqual([], self.locks("flock", self.a / "dir"))
            self.assertEqual([held], self.locks("flock", self.b / "dir2/f\n"))
            waiter = subprocess.Popen(["flock", "-s", self.b / "dir2/f\n", "true"])
            both = [held, ("/dir2/f\n", "waiting", "shared", "node-b", waiter.pid)]
            for args in ([self.a, "--contended"], [self.a, "/dir2"], ["/dir2", self.b], [*self.config("fs"), "dir2"]):
                self.eventually(both, lambda: self.locks("flock", *args))
            self.assertEqual([], self.locks("posix", self.a, "--contended"))
        self.assertEqual(0, waiter.wait())
        self.refused("no file /missing", "locks", self.a / "missing")
        (self.a / "dangling").symlink_to("missing")
        testbed.syncfs(self.a)
        self.refused("dangling is a symbolic link that cannot be followed", "locks", self.a / "dangling")

    def test_locks_names_the_node_that_blocks_a_path(self):
        point = self.bed.mount("slow", "--ttl", "120")
        (point / "busy").mkdir()
        os.stat(self.a / "busy")
        (point / "busy/f").touch()
        self.ctl("sync", point)
        self.bed.signal("slow", signal.SIGSTOP)
        waiter = subprocess.Popen(["cat", self.a / "busy/f"])
        try:
            self.eventually([("/busy", "held", "exclusive", "node-slow", None),
                             ("/busy", "waiting", "shared", "node-a", None)],
                            lambda: self.locks("entries", self.a / "busy"))
            self.assertIn(("/busy/f", "held", "exclusive", "node-slow", None), self.locks("inode", self.a / "busy/f"))
        finally:
            self.bed.signal("slow", signal.SIGCONT)
        self.assertEqual(0, waiter.wait())
        self.bed.umount("slow")

    def test_destroy(self):
        self.refused("is mounted by node", "destroy", self.a, "--yes")
        device = self.bed.make_device("64M", "short.img")
        config = self.config("short", fs="tes", device=device, node="node-c")  # a prefix of the bed's name
        self.ctl("mkfs", *config, "--device", device)
        self.bed.mount_by("c", [testbed.bin_dir() / "etcfs", "--foreground", *config, self.bed.mountpoint("c")])
        self.bed.kill("c")
        self.ctl("fence", *config, "node-c")  # no other node is there to do it
        self.refused("etcfsctl fenced node-c", "destroy", *config, "--yes")
        self.ctl("fenced", *config, "node-c", "--yes")
        self.refused("nothing was done", "destroy", *config, typed="yes\n")
        self.refused("nothing was done", "destroy", *config, "--yes", "--device", self.bed.device)
        self.assertEqual(1, self.report("destroy", *config, "--dry-run")["inodes"])
        self.assertTrue(self.report("destroy", *config, typed="tes\n")["identity_erased"])
        self.refused("has no filesystem 'tes' (it has: test)", "destroy", *config, "--yes")
        self.ctl("mkfs", *config, "--device", device)
        self.etcdctl("del", "/etcfs/tes/super")  # as an interrupted run leaves it
        self.ctl("destroy", *config, "--yes")
        left = self.etcdctl("get", "--prefix", "--keys-only", "/etcfs/tes/").split()
        self.assertEqual(["/etcfs/tes/epoch/node-c"], left)
        self.ctl("check", self.a, "--device", self.bed.device)

    def test_suggested_commands_run_as_printed(self):
        device = self.bed.dir / "it's a $disk\\\n"
        testbed.run(["truncate", "-s", "64M", device])
        config = self.config("odd name", fs="hints", device=device)
        flags = ("--etcd", self.bed.endpoints, "--fs", "hints", "--device", device)
        made = self.ctl("mkfs", *flags, "--user", "app:secret").stdout
        self.assertIn(" --fs hints --user app --password-file FILE --device ", made)
        self.assertNotIn("secret", made)
        for target in (config, flags):
            self.etcdctl("put", "/etcfs/hints/d/0000000001000000/f", "garbage")
            self.assertIn("--repair in place of --dry-run", self.ctl("fsck", *target, "-n", status=4).stdout)
            command = re.search("next step: .* run '(.*)'\n", self.ctl("check", *target, status=1).stdout)[1]
            done = testbed.run(["bash", "-c", f"{testbed.bin_dir().resolve()}/{command}"], cwd=self.bed.dir,
                               check=False)
            self.assertIn("all repaired", done.stdout)
        self.ctl("destroy", *config, "--yes")

    def test_check_and_doctor_examine_the_configured_device(self):
        device = self.bed.dir / "copy.img"
        testbed.run(["truncate", "-s", "64M", device])
        config = self.config("copy", fs="copy", device=device)
        self.ctl("mkfs", *config, "--device", device)
        os.truncate(device, 32 * MIB)
        self.assertIn("is smaller than the filesystem", self.ctl("doctor", *config, status=1).stdout)
        os.truncate(device, 0)
        os.truncate(device, 64 * MIB)
        self.assertEqual(["identity-missing"], [f["code"] for f in self.report("check", *config, status=1)["findings"]])
        self.assertIn("--adopt-device", self.ctl("doctor", *config, status=1).stdout)
        testbed.run(["mkfs.ext4", "-q", device])
        advice = self.ctl("doctor", *config, status=1).stdout
        self.assertIn("holds other data (ext4 filesystem", advice)
        self.assertNotIn("--adopt-device", advice)
        self.ctl("check", *config, "--device", "")
        self.etcdctl("del", "--prefix", "/etcfs/copy/")

    def test_doctor(self):
        blank = self.bed.make_device("1G", "blank.img")
        nowhere = f"127.0.0.1:{testbed.free_port()}"
        for args, status, expected in (
                ([self.a], 0, {"identity": "ok", "etcd-rights": "ok", "etcd-compaction": "ok", "etcd-quota": "ok"}),
                ([self.a, "--device", blank], 1, {"identity": "error"}),
                (self.config("pr", **{"fence-agent": "pr"}), 1, {"reservations": "error", "etcd-compaction": "ok"}),
                ([], 0, {"fuse": "ok", "device": "skipped", "etcd": "skipped"}),
                (self.config("new", fs="new", device=blank), 0, {"filesystem": "warning", "device-contents": "ok"}),
                (self.config("used", fs="new"), 0, {"device-contents": "warning"}),
                (["--etcd", f"{self.bed.endpoints},{nowhere}", "--timeout", "1"], 0, {"etcd-member": "warning"}),
                (["--etcd", nowhere, "--timeout", "0.3", "--device", self.bed.dir / "none"], 1,
                 {"etcd": "error", "device": "error"})):
            found = self.doctor(*args, status=status)
            self.assertEqual(expected, {name: found.get(name) for name in expected}, args)


if __name__ == "__main__":
    testbed.main()
