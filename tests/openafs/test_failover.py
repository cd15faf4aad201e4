#!/usr/bin/env python3
"""An OpenAFS file server dies with its node, and a second node salvages and serves the partition.

The steps are those of docs/openafs.md. afs1 is the database server and runs the client, afs2 serves node a's mount,
and afs3 takes over on node b.
"""

import concurrent.futures
import fcntl
import os
import re
import shutil
import subprocess

import testbed
from afs import dump_format, server, workload

SYNCED_APPENDS, UNSYNCED_APPENDS = 10, 20
SERVER_LOCK = ("flock", "--nonblock", "/vicepa/server.lock")
# Without a ticket, Debian's afsio can crash in the Kerberos library. An invalid path makes it anonymous before that.
NO_KERBEROS = "KRB5_CONFIG=/dev/null/none"


def can_lock(lock, path):
    with open(path, "a") as file:
        try:
            lock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


class Failover(testbed.Case):
    nodes = ("a", "b")
    files = 1000
    locks_span_nodes = True
    replies_are_durable = False

    def boot(self, name, partition):
        machine = server.Server(self.bed, name, self.bed.dir / name)
        machine.boot(partition)
        self.addCleanup(machine.power_off)
        if partition is None:
            machine.run("ip", "link", "add", "eth0", "address", "02:00:00:00:00:01", "type", "bridge")
        else:
            port = f"port{machine.pid}"
            testbed.run(["ip", "link", "add", port, "netns", self.client.pid, "type", "veth",
                         "peer", "name", "eth0", "address", f"02:00:00:00:00:0{name[-1]}", "netns", machine.pid])
            self.client.run("ip", "link", "set", port, "master", "eth0", "up")
        machine.run("ip", "address", "add", f"{machine.address}/24", "dev", "eth0")
        machine.run("ip", "link", "set", "eth0", "up")
        return machine

    def afsio(self, verb, vnode, data=b""):
        fid = f"{self.live_id}.{vnode}.{self.original[vnode]['u']}"
        argv = self.client.argv("env", NO_KERBEROS, "timeout", "15", "afsio", verb, fid, "-cell", server.CELL)
        return subprocess.run(argv, input=data, capture_output=True, check=True).stdout

    def append(self, vnode):
        """Appends to a file through the file server, and records its contents before and after."""
        before, added = self.afsio("fidread", vnode), os.urandom(5000)
        self.assertEqual(dump_format.digest(before), self.original[vnode]["f"])
        self.versions[vnode] = (before, before + added)
        self.afsio("fidappend", vnode, added)
        self.acknowledged.append(vnode)

    def restore(self, machine, volume):
        self.client.admin("vos", "restore", machine.name, "a", volume, "-file", f"{server.INPUT}/{self.dump.name}",
                          "-overwrite", "full")

    def assert_equals_input(self, volume):
        with self.dump.open("rb") as expected, self.client.dump(volume) as actual:
            self.assertEqual(dump_format.compare(expected, actual), len(self.original))

    def start_cell(self):
        self.dump = server.input_directory(self.bed) / "volume.dump"
        workload.write_dump(self.dump, self.files, workload.ANY_USER)
        with self.dump.open("rb") as stream:
            self.original = dict(dump_format.read_vnodes(stream))
        self.unchanged = (number for number, fields in self.original.items() if fields["t"] == dump_format.FILE)
        self.versions, self.acknowledged = {}, []
        self.client = self.boot("afs1", None)
        self.client.start_bosserver()
        self.client.create_database_servers()
        (self.a / "AlwaysAttach").touch()
        first = self.boot("afs2", self.a)
        first.start_bosserver(*SERVER_LOCK)
        first.create_file_server()
        shutil.copy(first.local / "sysid", self.a / "sysid")
        for volume in ("idle", "live"):
            self.restore(first, volume)
        self.client.admin("vos", "backup", "idle")
        self.live_id = re.search(r"RWrite: (\d+)", self.client.admin("vos", "listvldb", "live"))[1]
        return first

    def kill_during_changes(self, first):
        """Kills node a and its servers during appends and half of a restore. Returns the appends that must survive."""
        def keep_appending():
            for vnode in self.unchanged:
                self.append(vnode)

        for _ in range(SYNCED_APPENDS):
            self.append(next(self.unchanged))
        testbed.run([testbed.bin_dir() / "etcfsctl", "sync", self.a])
        restore = subprocess.Popen(first.argv("vos", "restore", first.name, "a", "partial", "-localauth"),
                                   stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        with concurrent.futures.ThreadPoolExecutor() as pool, restore:
            try:
                appender = pool.submit(keep_appending)
                testbed.wait_for("the appends", lambda: appender.done()
                                 or len(self.acknowledged) >= SYNCED_APPENDS + UNSYNCED_APPENDS, 60, 0.01)
                restore.stdin.raw.write(self.dump.read_bytes()[:self.dump.stat().st_size // 2])
                if appender.done():
                    self.fail(f"the appends ended early: {appender.exception()}")
                self.assertIsNone(restore.poll())
                durable = self.acknowledged[:None if self.replies_are_durable else SYNCED_APPENDS]
                self.bed.kill("a")
            finally:
                first.power_off()
        return durable

    def take_over(self):
        second = self.boot("afs3", self.b)
        shutil.copy(self.b / "sysid", second.local / "sysid")
        second.run("flock", "--timeout", "60", "/vicepa/server.lock",
                   f"{server.PROGRAMS}/salvager", "-partition", "/vicepa", "-force")
        log = (second.logs / "SalvageLog").read_text()
        for volume in ("idle", "live"):
            self.assertIn(f"Salvaged {volume} ", log)
        second.start_bosserver(*SERVER_LOCK)
        second.create_file_server()
        self.assertEqual(self.client.admin("vos", "listaddrs", "-noresolve").split(), [second.address])
        testbed.run([testbed.bin_dir() / "etcfsctl", "fenced", self.b, "node-a", "--yes"])
        return second

    def move_back(self, second):
        """A planned move, which needs no salvage."""
        second.shut_down()
        testbed.run([testbed.bin_dir() / "etcfsctl", "sync", self.b])
        first = self.boot("afs2", self.bed.remount("a"))
        first.start_bosserver(*SERVER_LOCK)
        first.wait_for_file_server()
        self.assertEqual(self.client.admin("vos", "listaddrs", "-noresolve").split(), [first.address])

    def check_live_volume(self, durable):
        with self.client.dump("live") as stream:
            found = dict(dump_format.read_vnodes(stream))
        self.assertEqual(found.keys(), self.original.keys())
        for vnode, fields in found.items():
            if vnode not in self.versions:
                self.assertEqual(fields, self.original[vnode], f"vnode {vnode}")
                continue
            before, after = self.versions[vnode]
            data = self.afsio("fidread", vnode)
            self.assertEqual(dump_format.digest(data), fields["f"])
            self.assertTrue(after.startswith(data), f"vnode {vnode} has bytes that nobody wrote")
            self.assertGreaterEqual(len(data), len(after if vnode in durable else before), f"vnode {vnode}")

    def test_the_partition_is_served_from_the_other_node(self):
        first = self.start_cell()
        # OpenAFS itself holds no lock while it serves. Only the wrapper's lock can keep a second server out.
        self.assertTrue(can_lock(fcntl.flock, self.b / "Lock/vicepa"))
        self.assertTrue(can_lock(fcntl.lockf, self.b / ".volume.lock"))
        self.assertTrue(can_lock(fcntl.lockf, self.b / ".volheaders.lock"))
        with open(self.a / ".volume.lock", "a") as held:
            fcntl.lockf(held, fcntl.LOCK_EX)
            self.assertEqual(can_lock(fcntl.lockf, self.b / ".volume.lock"), not self.locks_span_nodes)
        self.assertFalse(can_lock(fcntl.flock, self.a / "server.lock"))
        self.assertEqual(can_lock(fcntl.flock, self.b / "server.lock"), not self.locks_span_nodes)

        durable = self.kill_during_changes(first)
        second = self.take_over()
        self.assert_equals_input("idle")
        self.assert_equals_input("idle.backup")
        self.check_live_volume(durable)

        vnode = next(self.unchanged)
        self.append(vnode)
        self.assertEqual(self.afsio("fidread", vnode), self.versions[vnode][1])
        self.restore(second, "partial")
        self.assert_equals_input("partial")
        self.move_back(second)
        self.assertEqual(self.afsio("fidread", vnode), self.versions[vnode][1])
        self.assert_equals_input("partial")


class LocalFlocks(Failover):
    mount_args = ("-o", "localflocks")
    locks_span_nodes = False


class SyncMount(Failover):
    mount_args = ("-o", "sync")
    files = 300
    replies_are_durable = True


if __name__ == "__main__":
    testbed.main(scale=3)
