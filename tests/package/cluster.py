"""etcfsctl cluster, from fresh hosts to their later days. The logs stay in BUILD/package-cluster."""

import json
import re
import shutil

import testbed
from case import guide_step
from cluster_site import CA_KEY, CREATE, MOUNT, SiteCase
from testbed import netbed
from testbed.workers import in_parallel

MEMBER_PID = "systemctl show --value -p MainPID etcfs-etcd"
CLUSTER_ID = "etcfs-etcdctl member list -w fields | grep ClusterID"


class Life(SiteCase):
    def test_the_guide(self):
        hosts = a, b, c = self.boot("a", "b", "c")
        output = a.run("echo yes | " + re.sub(r"/dev/disk/\S+", "/dev/shared", guide_step("cluster"))
                       .replace("host1 host2 host3", "a b c"), timeout=600)
        self.assertIn("fence agent none", output)
        self.assertEqual([self.doctor(host) for host in hosts], [{}] * 3)
        a.run(f"echo hello >{MOUNT}/hello")
        self.assertEqual(c.run(f"cat {MOUNT}/hello"), "hello")
        self.assertIn("Authentication Status: true", b.run("etcfs-etcdctl auth status"))
        self.assertEqual([host.attempt("systemctl is-active etcfs-backup@mnt-data.timer")[1] for host in hosts],
                         ["active", "inactive", "inactive"])
        b.run("systemctl start etcfs-cluster.service")
        authority = a.run("sed -n '/PRIVATE/{n;n;p;q}' /root/etcfs-ca.pem")
        self.assertEqual([host.attempt(f"grep -rlF -e '{authority}' /etc /root /run /tmp /var")[1] for host in hosts],
                         ["/root/etcfs-ca.pem", "", ""])
        self.assertEqual(b.run("stat -c %a /etc/etcfs/cluster/client.pem /etc/etcfs-etcd/member.pem"), "600\n640")
        self.assertNotIn("PRIVATE", output + "".join(host.run("journalctl; cat /var/log/etcfs-*") for host in hosts))

        self.refused(a, "leave --yes", "belongs to a cluster with a filesystem")
        in_parallel(lambda host: host.run("systemctl stop etcfs@data"), hosts)
        a.run("etcfsctl destroy --config /etc/etcfs/data.toml --yes")
        for host in hosts:
            self.cluster(host, "leave --yes")
            self.assertEqual(host.run("find /etc/etcfs /etc/etcfs-etcd -type f; find /etc/systemd -name 'etcfs*'"), "")

    def test_failures_under_a_writer(self):
        a, b, c, d = self.boot("a", "b", "c", "d")
        self.assertGreaterEqual(len(self.kill_at_each_step(a, f"{CREATE} --days 20 a b c")), 8)
        self.expect_healthy_but_for_certificates(a)
        writer = self.start_writer(a, b, c)

        members = [host.run(MEMBER_PID) for host in (a, b, c)]
        self.cluster(a, f"renew {CA_KEY}")
        self.assertEqual(self.doctor(b), {})
        self.assertEqual([host.run(MEMBER_PID) for host in (a, b, c)], members)

        c.power_off()
        self.refused(a, "status", "c: boot it.* run 'etcfsctl cluster replace c NEW_HOST'")
        self.refused(a, "remove --yes --allow-two-hosts b", "lose its quorum")
        self.refused(a, "defrag", "member on c is not healthy")
        self.assertGreaterEqual(len(self.kill_at_each_step(a, f"replace --yes {CA_KEY} c d")), 8)
        writer.add(d)
        writer.await_progress(a, b, d)
        testbed.wait_for("the fence of c", lambda: "etcfsctl fenced c /mnt/data" in str(self.status(a)["warnings"]), 60)

        c.power_on(wait=False)
        testbed.wait_for("the refusal of c's mount", lambda: "denied" in c.run("journalctl -u etcfs@data"), 90)
        self.cluster(c, "leave --yes")
        a.run(f"etcfsctl fenced --yes {MOUNT} c")
        self.expect_healthy(b, "abd", "abd")

        members = [host.run(MEMBER_PID) for host in (a, b, d)]
        in_parallel(lambda host: host.run("dpkg -i /root/etcfs-etcd*.deb"), (a, b, d))
        self.assertEqual([host.run(MEMBER_PID) for host in (a, b, d)], members)
        self.cluster(b, "upgrade")
        self.assertNotIn(True, [host.run(MEMBER_PID) == pid for host, pid in zip((a, b, d), members)])
        self.assertEqual(self.cluster(b, "upgrade").count("up to date"), 3)
        self.assertEqual(self.cluster(d, "defrag").count("file went from"), 3)

        for orderly in (True, False):
            self.reboot((a, b, d), orderly)
            writer.await_progress(a, b, d)
            if orderly:
                self.assertNotRegex(a.etcfs_log() + b.etcfs_log() + d.etcfs_log(), "this node is suspended|fenced=")
        writer.verify(a, b, d)
        a.run(f"etcfsctl check {MOUNT}")

    def expect_healthy_but_for_certificates(self, host):
        self.assertEqual(self.status(host)["warnings"],
                         [f"{name}: its certificates expire within a month; run 'etcfsctl cluster renew --ca-key FILE'"
                          for name in "abc"])
        self.assertEqual(list(self.doctor(host)), ["certificates"])


class Shapes(SiteCase):
    def test_one_host_grows_and_leaves(self):
        """The first node knows only its own member when it mounts."""
        admin, a, b, c, d = self.boot("admin", "a", "b", "c", "d")
        a.run("useradd -m operator1; cp -r /root/.ssh ~operator1; chown -R operator1: ~operator1; "
              "echo 'operator1 ALL=NOPASSWD: ALL' >/etc/sudoers.d/operator1; "
              "sed -i '1i echo a talkative login script' ~operator1/.bashrc")
        self.cluster(admin, f"{CREATE} operator1@a")
        writer = self.start_writer(a)
        self.refused(admin, "upgrade --via a --quota 1G", "--allow-pause")
        self.refused(admin, f"add --via a --yes {CA_KEY} b", "two hosts alone")
        self.refused(admin, "remove --via a --yes a", "no host with the disk")
        self.cluster(admin, f"add --via a --yes {CA_KEY} b c")
        self.expect_healthy(a, "abc", "abc")
        writer.add(b)

        a.run("systemctl stop etcfs-etcd")
        writer.await_progress(a, b)
        a.run("kill -KILL $(pgrep --newest --parent $(systemctl show --value -p MainPID etcfs@data))")
        writer.await_progress(a, b)
        self.refused(admin, f"add --via b --yes --members 5 {CA_KEY} d e", "e: ssh: connect")
        self.cluster(admin, "recover --via b")

        self.cluster(admin, f"add --via a --yes {CA_KEY} d")
        self.expect_healthy(a, "abc", "abcd")
        a.run("cp /etc/etcfs-etcd/{ca,member}.pem /root")
        self.assertEqual([self.admits(b, a, "/root"), self.admits(b, d, "/etc/etcfs-etcd")], [True, False])
        writer.add(d)
        a.run(f"systemd-run --service-type exec --working-directory {MOUNT} sleep 600")
        self.refused(b, "remove --yes a", rf"a: programs use {MOUNT} \(sleep, pid \d+\); stop")
        self.refused(b, f"renew {CA_KEY}", "this machine has no /root/ca.pem")
        self.assertIn("b takes over the daily metadata backup", self.cluster(a, "remove --yes --force a"))
        self.assertIn("a has been removed already", self.cluster(b, "remove --yes a"))
        self.refused(b, "remove --yes x", "no host 'x'")
        self.expect_healthy(d, "bcd", "bcd")
        self.assertEqual([self.admits(member, a, "/root") for member in (b, c, d)], [False] * 3)
        self.assertTrue(self.admits(b, d, "/etc/etcfs-etcd"))
        b.run("systemctl is-enabled etcfs-backup@mnt-data.timer")
        self.assertEqual(self.doctor(d), {})
        self.assertEqual(a.attempt(f"mountpoint -q {MOUNT} || systemctl -q is-active etcfs-etcd")[0], 3)
        writer.verify(b, d)

    def admits(self, member, host, directory):
        """Whether the member's peer port serves a host with the member certificate in that directory."""
        return "etcdserver" in host.attempt(
            f"printf 'GET /version HTTP/1.0\\r\\n\\r\\n' | openssl s_client -quiet -CAfile {directory}/ca.pem "
            f"-cert {directory}/member.pem -connect {member.address}:24399")[1]

    def test_a_witness_without_ssh(self):
        admin, *hosts = self.boot("admin", "a", "b", "w", "c")
        a, b, w, c = hosts
        in_parallel(lambda host: host.run("systemctl disable --now ssh"), hosts)
        self.cluster(admin, f"{CREATE} --write /root/files a b --witness w")
        old = json.loads((admin / "root/files/w.join").read_text())
        old["message"]["written"] -= 2 * 86400
        (w / "root/old").write_text(json.dumps(old))
        self.refused(w, "join --yes /root/old", "over a day old")
        self.join(admin, a, b, w)
        self.expect_healthy(w, "abw", "ab")
        writer = self.start_writer(a, b)
        shutil.copy(admin / "root/ca.pem", a / "root")
        self.cluster(a, f"renew {CA_KEY} --days 100 --write /root/files")
        self.join(a, b, w)
        self.assertEqual(len({host["certificates_expire"][:7] for host in self.status(a)["hosts"]}), 1)

        self.refused(a, f"replace --yes {CA_KEY} --write /root/files b c", "b has the filesystem mounted")
        b.power_off()
        writer.await_progress(a)
        self.cluster(a, f"replace --yes {CA_KEY} --write /root/files b c")
        self.join(a, c)
        writer.add(c)
        a.run(f"etcfsctl fenced --yes {MOUNT} b")
        self.expect_healthy(c, "acw", "ac")
        writer.verify(a, c)

    def join(self, source, *hosts):
        for host in hosts:
            shutil.copy(source / f"root/files/{host.name}.join", host / "root/join")
        in_parallel(lambda host: self.cluster(host, "join --yes /root/join"), hosts)

    def test_refusals_change_nothing(self):
        a, b, c = self.boot("a", "b", "c")
        self.refused(a, "create --device /dev/shared a", "--ca-key is required", 2)
        self.refused(a, f"{CREATE} a b", "two hosts alone")
        self.refused(a, f"{CREATE} a b a", "named twice")
        self.refused(a, f"{CREATE} a b {self.addresses['b']}", "same address")
        self.refused(a, f"{CREATE} a b 'c;reboot'", "is not")
        self.refused(a, f"{CREATE} a b c --port 21", "not a port", 2)
        self.refused(a, f"{CREATE} a b c --mountpoint /etc", "not an empty directory")
        self.refused(a, f"{CREATE.replace('ttl=10', 'ttl=soon')} a b c", "'soon' is not a duration")
        self.refused(a, f"{CREATE.replace('--yes', '')} a b c", "nothing was done")
        self.refused(a, f"{CREATE.replace('/root/', f'{MOUNT}/')} a b c", "would hide that file")
        self.refused(a, "status", "was not set up")
        b.run(f"systemd-run --unit other /usr/sbin/sshd -D -o ListenAddress={self.addresses['b']}:24399")
        netbed.cut(self.bed, "c", [self.addresses["b"]])
        self.refused(a, f"{CREATE} a b c", "(?s)b: cannot .*c: cannot reach b")
        netbed.heal(self.bed, "c")
        self.refused(a, f"{CREATE} a b c", "b: cannot listen on port 24399")
        c.run("dpkg --remove etcfs-etcd")
        self.refused(a, f"{CREATE} --port 2379 a b c", "c: install the package etcfs-etcd")
        c.run("dpkg -i /root/etcfs-etcd*.deb")
        self.assertIn("will be made", self.cluster(a, f"{CREATE} --port 2379 --dry-run a b c"))
        a.run("mkswap /dev/shared")
        self.refused(a, f"{CREATE} --port 2379 --allow-data a b c", "holds data: swap")
        for host in (a, b, c):
            self.assertEqual(host.run("find /etc/etcfs /var/lib/etcfs-etcd /root/ -name '*.pem' -o -name member"), "")

    def test_no_second_cluster_on_the_disk(self):
        a, b = self.boot("a", "b")
        self.cluster(a, f"{CREATE} a")
        a.run(f"echo kept >{MOUNT}/file; systemctl stop etcfs@data etcfs-etcd")
        self.refused(b, f"{CREATE} --allow-data b", "holds data: EtcFS")
        self.refused(a, f"{CREATE} --fs other a", "other --fs")
        a.run("mv /var/lib/etcfs-etcd/*-* /root/data")
        self.refused(a, f"{CREATE} a", "has lost its data")
        self.assertIn("is missing", a.attempt("systemctl start etcfs-etcd || journalctl -u etcfs-etcd")[1])
        a.run(". /etc/etcfs-etcd/environment; mv /root/data $ETCD_DATA_DIR")
        self.cluster(a, f"{CREATE} a")
        self.assertEqual(a.run(f"cat {MOUNT}/file"), "kept")


class Repairs(SiteCase):
    def setUp(self):
        super().setUp()
        self.hosts = self.a, self.b, self.c = self.boot("a", "b", "c")

    def test_lost_data_a_full_etcd_and_a_new_ca(self):
        a, b, c = self.hosts
        self.cluster(a, f"{CREATE} --quota 16M a b c")
        writer = self.start_writer(*self.hosts)
        b.run("systemctl stop etcfs-etcd; rm -r /var/lib/etcfs-etcd/*")
        self.kill_at_each_step(a, f"replace --yes {CA_KEY} b")
        self.expect_healthy(a, "abc", "abc")

        a.run("i=0; while head -c 1000000 /dev/zero | etcfs-etcdctl put /other/$((i++)); do :; done")
        self.assertIn("NOSPACE", str(self.status(a)["warnings"]))
        self.cluster(a, "defrag")
        self.cluster(a, "upgrade --quota 256M")
        self.expect_healthy(a, "abc", "abc")
        self.assertEqual(self.report["quota_bytes"], 256 << 20)

        self.refused(a, "renew --ca-key /root/.ssh/id_ed25519", "does not hold a CA")
        self.cluster(a, "renew --yes --new-ca --ca-key /root/new.pem")
        self.refused(a, f"renew {CA_KEY}", "not the CA of this cluster")
        writer.verify(*self.hosts)

    def test_recovery_from_one_member(self):
        a, b, c = self.hosts
        self.cluster(a, f"{CREATE} a b c")
        writer = self.start_writer(*self.hosts)
        old_id = a.run(CLUSTER_ID)
        in_parallel(lambda host: host.run("systemctl stop etcfs-etcd"), (b, c))
        self.assertIn("etcd has a quorum", self.cluster(a, "recover --yes b c"))
        self.assertEqual(a.run(CLUSTER_ID), old_id)
        writer.verify(*self.hosts)

        a.run(f"echo kept >{MOUNT}/file")
        in_parallel(lambda host: host.run("systemctl stop etcfs@data"), self.hosts)
        a.run("etcfs-etcdctl put /last 1; sleep 1")
        c.power_off()
        b.run("systemctl disable --now ssh")
        netbed.cut(self.bed, "b", [self.addresses["a"]], packets="tcp dport 24399")
        self.refused(a, "recover --yes b c", "b is not lost: its etcd member replies")
        b.run("systemctl start ssh")
        netbed.cut(self.bed, "b", [self.addresses["a"]], packets="tcp dport 24398-24399")
        self.refused(a, "recover --yes --wait 10s b c", "b is not lost: its etcd member has its data")
        netbed.heal(self.bed, "b")
        b.power_off()
        self.refused(a, "recover --yes b", "Bringing c back loses nothing")
        self.refused(a, "recover b c", "(?s)can be lost.*nothing was done")
        self.kill_at_each_step(a, "recover --yes b c")
        self.assertNotEqual(a.run(CLUSTER_ID), old_id)
        self.assertEqual(a.run(f"cat {MOUNT}/file; ls -d /var/lib/etcfs-etcd/*/member/wal | wc -l"), "kept\n2")

        # The lost hosts return against the rules, and form the old cluster again.
        a.power_off()
        for host in (b, c):
            host.power_on(wait=False)
        testbed.wait_for("the refusal of the old etcd", lambda: "older snapshot" in b.run("journalctl"), 120)
        self.assertNotEqual(b.attempt(f"mountpoint {MOUNT}")[0], 0)
        for host in (b, c):
            host.power_off()
        a.power_on()
        self.boot("d", "e")
        self.cluster(a, f"add --yes {CA_KEY} d e")
        self.expect_healthy(a, "ade", "ade")

    def test_recovery_stops_when_commits_are_lost(self):
        a, b, c = self.hosts
        self.cluster(a, f"{CREATE} a b c")
        a.run("systemctl stop etcfs@data etcfs-etcd")
        b.run(f"head -c 1M /dev/urandom >{MOUNT}/file")
        in_parallel(lambda host: host.run("systemctl stop etcfs@data"), (b, c))
        in_parallel(type(b).power_off, (b, c))
        for _ in range(2):
            self.refused(a, "recover --yes b c", "(?s)etcd-stale.*nothing is mounted")
        self.assertEqual(a.attempt("systemctl is-enabled etcfs@data")[1], "disabled")
        a.run("cd /etc/etcfs; etcfsctl fenced --config data.toml --yes b c")
        self.assertEqual(a.attempt("etcfsctl fsck --config /etc/etcfs/data.toml --repair --accept-restored")[0], 1)
        self.assertEqual(json.loads(a.run("etcfsctl cluster recover --json 2>/dev/null"))["warnings"], [])
        self.assertEqual(a.run(f"ls {MOUNT}"), "")
