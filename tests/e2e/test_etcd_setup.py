#!/usr/bin/env python3
"""A user without the role root, and a copy of etcd that is another cluster."""

import re
import signal

import testbed
from ctl_case import CtlCase


class EtcdSetup(CtlCase):
    nodes = ()
    etcd_args = ("--bcrypt-cost", "4")

    def mount(self, node, config):
        return self.bed.mount_by(node, [testbed.bin_dir() / "etcfs", "--foreground", *config, "--node", f"node-{node}",
                                        self.bed.mountpoint(node)])

    def test_a_user_with_rights_on_the_prefix_only(self):
        version = tuple(map(int, re.findall(r"\d+", self.report("status", *self.config("fs"))["etcd"]["version"])))
        root_only = version >= {4: (3, 4, 42), 5: (3, 5, 28)}.get(version[1], (3, 6, 9))
        password = self.bed.enable_auth("read /etcfs/readable/")
        self.addCleanup(self.bed.disable_auth)
        login = {"user": "app", "password-file": password}
        config = self.config("app", **login)
        point = self.mount("a", config)
        quiet = self.mount("b", self.config("external", **login, **{"external-compaction": "true"}))
        found = self.doctor(point)
        self.assertEqual(("ok", "warning" if root_only else "ok"), (found["etcd-rights"], found["etcd-compaction"]))
        self.assertEqual("skipped", self.doctor(quiet)["etcd-compaction"])
        for name in ("readable", "closed"):
            self.assertEqual("error", self.doctor(*config, "--fs", name, status=1)["etcd-rights"])
        self.ctl("status", point)
        self.refused("/etcfs/tset/: check --fs and the role of user 'app'", "df", *config, "--fs", "tset")
        self.refused("has no filesystem 'readable'", "df", *config, "--fs", "readable")
        self.refused("requires a login", "df", *self.config("fs"))
        self.assertEqual(root_only, "etcdctl compact" in self.ctl("rescue", point, status=int(root_only)).stderr)
        for node, warnings in (("a", int(root_only)), ("b", 0)):
            self.bed.umount(node)
            self.assertEqual(warnings, self.bed.log(f"node-{node}").read_text().count("let this user compact"))

    def test_a_member_without_quorum_is_not_called_unreachable(self):
        client, peer, absent = (f"http://127.0.0.1:{testbed.free_port()}" for _ in range(3))
        self.bed.spawn("etcd-minority", testbed.etcd_command(
            self.bed.dir / "minority", client, peer, "--heartbeat-interval", "20", "--election-timeout", "200"))
        df = ("df", "--etcd", client, "--fs", "none")
        self.refused("has no filesystem", *df)
        testbed.run(["etcdctl", "--endpoints", client, "member", "add", "absent", "--peer-urls", absent, "-w", "json"])
        self.eventually(True, lambda: "has no quorum" in self.ctl(*df, "--timeout", "0.7", status=1).stderr)

    def restart_etcd(self, swap_with):
        self.bed.stop_member(0)
        data = self.bed.dir / "etcd-0"
        aside = data.rename(self.bed.dir / "aside")
        swap_with.rename(data)
        aside.rename(swap_with)
        self.bed.start_member(0)
        self.bed.wait_member(0)

    def test_neither_a_reload_nor_a_crash_moves_the_mount_to_another_cluster(self):
        point = self.mount("c", self.config("pinned", ttl=60))
        (point / "f").write_text("kept")
        snapshot, copy = self.bed.dir / "snapshot", self.bed.dir / "copy"
        self.etcdctl("snapshot", "save", snapshot)
        self.bed.restore_snapshot(snapshot, copy)
        error = "an etcd endpoint belongs to another cluster and is not used; see docs/runbooks/etcd.md"
        self.expect_error("c", error)
        self.restart_etcd(swap_with=copy)
        revision = self.bed.etcd_revision()
        self.bed.wait_for_log("c", error)
        self.bed.signal("c", signal.SIGUSR2)
        self.bed.wait_for_log("c", "another etcd cluster than that of the mount")
        self.bed.wait_for_log("c", "the running one stays")
        self.bed.kill_serving("c")
        self.eventually(2, lambda: self.bed.log("node-c").read_text().count(error))
        self.assertEqual([], [key for deleted, key in self.bed.etcd_events(revision) if not deleted])
        self.restart_etcd(swap_with=copy)
        self.ctl("sync", point)
        self.assertEqual("kept", (point / "f").read_text())


if __name__ == "__main__":
    testbed.main()
