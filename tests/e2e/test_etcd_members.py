#!/usr/bin/env python3
"""A node with members-file follows etcd's members, also across a restart."""

import json

import testbed
from ctl_case import CtlCase


class MembersFile(CtlCase):
    nodes = ()
    etcd_members = 3

    def test_a_node_outlives_the_only_member_that_it_was_given(self):
        first, *others = self.bed.endpoints.split(",")
        members = self.bed.dir / "state/members"
        config = self.config("a", etcd=first, ttl="10s", **{"members-file": members})
        point = self.bed.mount_by("a", [testbed.bin_dir() / "etcfs", "--foreground", *config, "--node", "node-a",
                                        self.bed.mountpoint("a")])

        def expect_members(*endpoints):
            self.eventually(sorted(f"http://{endpoint}" for endpoint in endpoints),
                            lambda: members.exists() and members.read_text().split())

        expect_members(first, *others)
        (point / "before").write_text("kept")
        listed = json.loads(self.etcdctl("member", "list", "-w", "json"))["members"]
        gone = next(member["ID"] for member in listed if member["name"] == "m0")
        testbed.wait_for("the removal", lambda: testbed.run(
            ["etcdctl", "--endpoints", others[0], "member", "remove", f"{gone:x}"], check=False).returncode == 0, 60, 1)
        expect_members(*others)
        (point / "after").write_text("new")
        self.bed.remount("a")
        self.assertEqual([(point / name).read_text() for name in ("before", "after")], ["kept", "new"])
        self.assertEqual(self.doctor(point)["etcd-member"], "ok")


if __name__ == "__main__":
    testbed.main()
