"""Services that use the mount of a cluster, with the units of docs/failover-pairs.md."""

import testbed
from cluster_site import CREATE, MOUNT, SiteCase
from testbed import guides
from testbed.workers import in_parallel

LOGGER = f"""[Unit]
RequiresMountsFor={MOUNT}
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'echo start >>{MOUNT}/log'
ExecStop=sh -c 'echo stop >>{MOUNT}/log'
[Install]
WantedBy=multi-user.target
"""
PSQL = "cd /; runuser -u postgres -- psql -qAt -c"
MAIN_PID = "systemctl show --value -p MainPID"


class Services(SiteCase):
    more_packages = ("postgresql-15", "e2fsprogs")

    def add_logger(self, host):
        (host / "etc/systemd/system/logger.service").write_text(LOGGER)
        host.run("systemctl enable --now logger")

    def expect_log(self, host, text):
        testbed.wait_for("the logger", lambda: host.attempt("systemctl is-active logger")[0] == 0, 180, 1)
        self.assertEqual(host.run(f"cat {MOUNT}/log").split(), text.split())

    def query(self, hosts, statement):
        def active():
            return [host for host in hosts if host.attempt(f"{PSQL} 'select 1'")[0] == 0]

        (host,) = testbed.wait_for("PostgreSQL", active, 180, 1)
        return host.run(f"{PSQL} '{statement}'")

    def expect_sealed(self, host):
        self.assertRegex(host.attempt(f"touch {MOUNT}/stray")[1], "Operation not permitted")

    def test_reboots(self):
        hosts = a, b, c = self.boot("a", "b", "c")
        self.cluster(a, f"{CREATE} a b c")
        a.run(guides.step("failover-pairs", "postgresql-create"), timeout=900)
        for host in (a, b):
            host.run(guides.step("failover-pairs", "postgresql-service"))
        self.add_logger(c)
        self.query((a, b), "create table t as select 7")

        self.reboot(hosts, orderly=True)
        self.assertEqual(self.query((a, b), "table t"), "7")
        self.expect_log(c, "start stop start")

        # One host boots long before etcd has a quorum, so its first attempts to mount fail.
        c.run("echo 'start-timeout = 2' >>/etc/etcfs/data.toml")
        self.shut_down(hosts, orderly=True)
        c.power_on(wait=False)
        testbed.wait_for("two failed mounts", lambda: int(c.run(
            "systemctl show --value -p NRestarts etcfs@data")) >= 2, 180, 1)
        self.expect_sealed(c)
        for host in (a, b):
            host.power_on(wait=False)
        self.assertEqual(self.query((a, b), "table t"), "7")
        self.expect_log(c, "start stop start stop start")
        for host in hosts:
            self.assertEqual(host.run("systemctl is-system-running --wait"), "running")
            self.assertNotIn("ordering cycle", host.run("journalctl --merge"))
            self.assertNotRegex(host.run("journalctl --merge -u postgresql-pair -u logger -u mnt-data.mount"),
                                "PANIC|FATAL: (?! the database system is)|not properly shut down|[Ff]ailed")
        in_parallel(lambda host: host.run("systemctl stop etcfs@data", timeout=300), hosts)

    def test_the_service_and_its_users(self):
        (a,) = self.boot("a")
        self.cluster(a, f"{CREATE} a")
        self.add_logger(a)
        a.run("systemctl reload etcfs@data")
        self.expect_log(a, "start")
        a.run("systemctl restart etcfs@data")
        self.expect_log(a, "start stop start")
        a.run("systemctl stop etcfs@data")
        self.assertEqual(a.attempt("systemctl is-active logger")[1], "inactive")
        self.expect_sealed(a)
        a.run("systemctl start logger")
        self.expect_log(a, "start stop start stop start")

        a.run("systemctl disable --now etcfs@data")
        self.assertNotEqual(a.attempt("systemctl start logger")[0], 0)
        self.assertEqual(a.attempt("systemctl is-active etcfs@data")[1], "inactive")

        a.run("etcfsctl destroy --config /etc/etcfs/data.toml --yes")
        self.cluster(a, "leave --yes")
        a.run(f"touch {MOUNT}/local; test ! -e /etc/systemd/system/mnt-data.mount")

    def test_users_move_to_the_new_mount_although_the_old_one_is_busy(self):
        def occupy():
            a.run(f"systemd-run --service-type exec sh -c 'cd {MOUNT}; touch /run/busy; sleep 600'; "
                  "until rm /run/busy; do sleep 0.1; done")

        (a,) = self.boot("a")
        self.cluster(a, f"{CREATE} a")
        self.add_logger(a)
        occupy()
        a.run("systemctl restart etcfs@data")
        self.expect_log(a, "start stop start")
        occupy()
        a.run(f"sync {MOUNT}/log; kill -KILL $({MAIN_PID} etcfs@data)")
        testbed.wait_for("the restart", lambda: a.attempt(f"grep -c start {MOUNT}/log")[1] == "3", 180, 1)
        self.expect_log(a, "start stop start start")
        occupy()
        a.run("systemctl stop etcfs@data")
        self.assertEqual(a.run("systemctl is-system-running"), "running")

    def test_upgrade_brings_a_running_host_up_to_date(self):
        (a,) = self.boot("a")
        self.cluster(a, f"{CREATE} a")
        a.run(f"""systemctl stop etcfs@data; rm /etc/systemd/system/mnt-data.mount; systemctl daemon-reload
                  chattr -i {MOUNT}; touch {MOUNT}/forgotten; sed -i /SNAPSHOT_COUNT/d /etc/etcfs-etcd/environment
                  systemctl restart etcfs-etcd; systemctl start etcfs@data""")
        self.add_logger(a)
        supervisor = a.run(f"{MAIN_PID} etcfs@data")
        self.assertIn("hides local files in /mnt/data, such as 'forgotten'", self.cluster(a, "upgrade --allow-pause"))
        self.assertEqual(a.run(f"{MAIN_PID} etcfs@data"), supervisor)
        self.assertIn('"snapshot-count":5000,', a.run(
            "journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID etcfs-etcd)"))
        self.assertIn("up to date", self.cluster(a, "upgrade"))
        self.expect_log(a, "start")
        a.run("systemctl stop etcfs@data")
        self.expect_sealed(a)
        a.run("systemctl start logger")
        self.expect_log(a, "start stop start")
