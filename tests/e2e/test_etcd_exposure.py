#!/usr/bin/env python3
"""mkfs and doctor on servers that other hosts can write, and on those that they cannot. The network is private."""

import os

import testbed
from ctl_case import CtlCase
from testbed import run

PUBLIC = "192.0.2.1"
TLS = ("--cert-file=server.pem", "--key-file=server.key")


class Exposure(CtlCase):
    nodes = ()

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        run(["ip", "address", "add", PUBLIC, "dev", "lo"])
        run(f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout server.key -out server.pem "
            f"-subj /O=test -addext subjectAltName=IP:{PUBLIC}".split(), cwd=cls.bed.dir)
        cls.certificate, cls.key = cls.bed.dir / "server.pem", cls.bed.dir / "server.key"
        cls.identity = ("--ca", cls.certificate, "--cert", cls.certificate, "--key", cls.key)

    def setUp(self):
        self.port = testbed.free_port()
        self.local, self.public = f"127.0.0.1:{self.port}", f"{PUBLIC}:{self.port}"
        self.image = self.bed.dir / f"{self.port}.img"
        run(["truncate", "-s", "64M", self.image])

    def serve(self, advertised, *options):
        name = f"etcd-{self.port}"
        self.bed.spawn(name, testbed.etcd_command(
            name, advertised, f"http://127.0.0.1:{testbed.free_port()}", "--heartbeat-interval=20",
            "--election-timeout=200", "--bcrypt-cost=4", *options), cwd=self.bed.dir)
        self.addCleanup(self.bed.stop, name)

    def expect(self, exposed, endpoint, *options):
        where = ("--etcd", endpoint, "--fs", "new", "--timeout", "60", *options)
        mkfs = ("mkfs", *where, "--device", self.image)
        if exposed:
            self.refused(f"etcd at {exposed} asks for neither a client certificate nor a login", *mkfs)
            self.assertEqual(bytes(4096), self.image.read_bytes()[:4096])
        self.ctl(*mkfs, *["--insecure-etcd"] * bool(exposed))
        self.assertEqual("warning" if exposed else "ok", self.doctor(*where)["etcd-exposure"])

    def test_loopback(self):
        self.serve(f"http://{self.local}")
        self.expect(None, f"localhost:{self.port}")

    def test_plain_text(self):
        self.serve(f"http://{self.public}")
        self.expect(self.public, self.public)

    def test_a_second_address_that_the_client_does_not_use(self):
        self.serve(f"http://{self.public}", f"--listen-client-urls=http://{self.local},http://{self.public}")
        self.expect(self.public, self.local)

    def test_all_addresses_although_it_advertises_loopback(self):
        self.serve(f"http://{self.local}", f"--listen-client-urls=http://0.0.0.0:{self.port}")
        self.expect(f"0.0.0.0:{self.port}", self.local)

    def test_a_client_certificate_that_etcd_does_not_ask_for(self):
        self.serve(f"https://{self.public}", *TLS)
        self.expect(self.public, self.public, *self.identity)

    def test_a_required_client_certificate(self):
        self.serve(f"https://{self.public}", *TLS, "--client-cert-auth", "--trusted-ca-file=server.pem")
        self.expect(None, self.public, *self.identity)

    def test_a_required_login(self):
        self.serve(f"http://{self.public}")
        for command in ("user add root:secret", "role add root", "user grant-role root root", "auth enable"):
            run(["etcdctl", "--endpoints", self.public, "--command-timeout=60s", *command.split()],
                env={"PATH": os.environ["PATH"]})  # without a proxy
        self.expect(None, self.public, "--user", "root:secret")


if __name__ == "__main__":
    testbed.isolate_network()
    testbed.main()
