"""Fresh hosts with systemd, sshd and the packages, which share one disk and have no route out."""

import json
import random
import re
import shutil
import subprocess
import time
import unittest

import roots
import testbed
from case import DEADLINE_S, options, package
from cluster_writer import Writer
from testbed import netbed
from testbed.systemd_host import ENVIRONMENT, Host
from testbed.workers import in_parallel

MOUNT = "/mnt/data"
CA_KEY = "--ca-key /root/ca.pem"
CREATE = f"create --yes --device /dev/shared {CA_KEY} -o ttl=10,power-saving"
NAMES = ("a", "b", "c", "d", "e", "w", "admin")
BASE_PACKAGES = ("systemd", "systemd-sysv", "dbus", "openssh-server", "openssh-client", "sudo", "openssl", "procps")


class SiteCase(unittest.TestCase):
    more_packages = ()

    @classmethod
    def setUpClass(cls):
        cls.base = roots.minimal("bookworm", BASE_PACKAGES + cls.more_packages,
                                 "-".join(("systemd", *cls.more_packages)))
        cls.packages = [package("deb"), package("etcd")]

    def setUp(self):
        self.bed = self.enterContext(netbed.NetBed.temporary(deadline_s=DEADLINE_S))
        self.bed.make_device("2G")
        self.logs = options.build / "package-cluster" / self.id().partition(".")[2]
        shutil.rmtree(self.logs, ignore_errors=True)
        self.logs.mkdir(parents=True)
        self.addresses = {name: self.bed.address_of(name) for name in NAMES}
        self.ssh_key = None

    def boot(self, *names):
        return [self.boot_one(name) for name in names]

    def boot_one(self, name):
        """Each host has a loop device of its own, as it would have its own kernel."""
        disk = "/dev/null" if name in ("w", "admin") else testbed.attach_loop(self.bed.dir / "disk.img")
        host = Host(self.bed, name, self.base, self.logs, disk)
        host.power_on()
        self.addCleanup(lambda: host.running() and host.power_off())
        self.addCleanup(host.save_logs)
        (host / "etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {name}\n" + "".join(
            f"{address} {other}\n" for other, address in self.addresses.items() if other != name))
        for file in self.packages:
            shutil.copy(file, host / "tmp")
        host.run("dpkg -i /tmp/etcfs*.deb; mv /tmp/etcfs*.deb /root; mkdir -p /root/.ssh")
        if not self.ssh_key:
            host.run("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519")
            self.ssh_key = (host / "root/.ssh/id_ed25519").read_text()
        (host / "root/.ssh/id_ed25519").write_text(self.ssh_key)
        host.run("cd /root/.ssh; chmod 600 id_ed25519; ssh-keygen -y -f id_ed25519 >authorized_keys; "
                 'echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >known_hosts; echo BatchMode yes >config; '
                 "systemctl enable --now ssh remote-fs.target")
        return host

    def cluster(self, host, arguments):
        return host.run(f"etcfsctl cluster {arguments}", timeout=600)

    def refused(self, host, arguments, cause, status=1):
        found, output = host.attempt(f"etcfsctl cluster {arguments}", timeout=600)
        self.assertRegex(output, cause)
        self.assertEqual(found, status, output)
        return output

    def status(self, host):
        return json.loads(host.attempt("etcfsctl cluster status --json")[1])

    def expect_healthy(self, host, members, nodes):
        """Both are strings of host names."""
        def warnings():
            self.report = self.status(host)
            return self.report["warnings"]

        testbed.wait_for("a healthy cluster", lambda: not warnings(), 90)
        hosts = self.report["hosts"]
        self.assertEqual("".join(sorted(h["name"] for h in hosts if h["etcd"] in ("leader", "follower"))), members)
        self.assertEqual("".join(sorted(h["name"] for h in hosts if h["node"] == "alive")), nodes)
        self.assertEqual(len(host.run("etcfs-etcdctl member list").splitlines()), len(members))
        self.assertEqual(len(host.run("etcfs-etcdctl user list").splitlines()), len(hosts) + 1)

    def doctor(self, host):
        """The checks that do not pass, except those of the kernel, the container and the shared processors."""
        checks = json.loads(host.attempt(f"etcfsctl doctor {MOUNT} --json")[1])["checks"]
        return {check["name"]: check["detail"] for check in checks
                if check["result"] in ("warning", "error") and check["name"] not in ("etcd-latency",)}

    def start_writer(self, *hosts):
        hosts[0].run(f"mkdir {MOUNT}/written; sync {MOUNT}")
        writer = Writer(hosts, f"{MOUNT}/written")
        self.addCleanup(writer.stop)
        writer.await_progress(*hosts)
        return writer

    def kill_at_each_step(self, host, arguments):
        """Each run is killed soon after it announces a step that no run has reached. Returns these steps."""
        reached = []
        while True:
            host.note(f"$ etcfsctl cluster {arguments}")
            with subprocess.Popen(host.argv(f"echo $$; exec etcfsctl cluster {arguments}"), env=ENVIRONMENT, text=True,
                                  stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as run:
                pid = int(run.stdout.readline())
                for line in run.stdout:
                    host.note(line.rstrip())
                    if re.match(r"[A-Z][a-z]+ing ", line) and line not in reached:
                        reached.append(line)
                        time.sleep(random.uniform(0, 2 if line.startswith("Testing") else 0.2))
                        host.run(f"kill -KILL {pid}")
                        break
                else:
                    self.assertEqual(run.wait(), 0, line)
                    return reached

    def shut_down(self, hosts, orderly):
        if orderly:
            in_parallel(lambda host: host.attempt("systemctl --no-block poweroff"), hosts)
        in_parallel(Host.await_power_off if orderly else Host.power_off, hosts)

    def reboot(self, hosts, orderly):
        self.shut_down(hosts, orderly)
        for host in hosts:
            host.power_on(wait=False)
