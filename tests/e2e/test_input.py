#!/usr/bin/env python3
"""Input as people type it: etcfsctl's arguments, configuration files, TLS settings and passwords."""

import contextlib
import json
import os
import select
import socket
import socketserver
import threading
import time

import testbed
from testbed import bin_dir, run


def call(program, *args, cwd=None):
    done = run([bin_dir() / program, *args], check=False, timeout=30, cwd=cwd)
    return done.returncode, done.stdout


class InputCase(testbed.Case):
    nodes = ("a",)
    device_size = "256M"

    def refused(self, outcome, status, cause):
        self.assertEqual((status, 1), (outcome[0], outcome[1].count("\n")), outcome[1])
        self.assertIn(cause, outcome[1])

    def report(self, *args, cwd=None):
        status, said = call("etcfsctl", *args, "--json", cwd=cwd)
        self.assertEqual(0, status, said)
        return json.loads(said)


class Arguments(InputCase):
    def test_commands(self):
        self.refused(call("etcfsctl", "--fs", "df", "stauts"), 2, "unknown command 'stauts'; the commands are mkfs, ")
        self.assertEqual(call("etcfsctl", "--help"), call("etcfsctl", "help"))
        self.assertEqual(call("etcfsctl", "df", "--help"), call("etcfsctl", "help", "df"))

    def test_common_mistakes(self):
        self.refused(call("etcfsctl", "scrub", "stop", self.a), 2, "one of the commands start, status, cancel")
        self.assertIn("cannot be undone, and earlier releases", call("etcfsctl", "upgrade", "--help")[1])
        self.assertIn("3 failure", call("etcfsctl", "scrub", "--help")[1])
        self.refused(call("etcfsctl", "trim", "/"), 1, "not an EtcFS mount\n")
        self.refused(call("etcfsctl", "trim", self.a), 1, "without the option discard\n")
        for command in (["etcfs", __file__], ["etcfs", __file__, self.a], ["etcfsctl", "df", __file__]):
            self.refused(call(*command), 2, "a configuration file needs --config")
        self.refused(call("mount.etcfs", self.bed.device, self.a), 1, "-o device=PATH")

    def test_ways_to_name_the_filesystem(self):
        etcd, fs, config = self.bed.endpoints, self.bed.fs, self.bed.dir / "df.toml"
        config.write_text(f'\ufeffetcd = [\r\n "{etcd}",\r\n]\r\nfs = "{fs}"\r\n')
        for args in (["--fs", fs, "--timeout", "1min", "--etcd", f"{etcd}, {etcd}\r", "df"], ["df", self.a],
                     ["df", "."], ["df", "--etcd", etcd, self.a], ["--config", config, "df"], ["check", self.a]):
            self.assertEqual(fs, self.report(*args, cwd=self.a)["fs"], args)
        self.refused(call("etcfsctl", "df", "/"), 2, "/: not on an EtcFS mount")
        self.refused(call("etcfsctl", "df", self.a, "--fs", "other"), 2, "but --fs names 'other'")
        self.refused(call("etcfsctl", "df", "--config", "/dev/zero"), 2, "too large")
        self.refused(call("etcfsctl", "df", "--etcd", "127.0.0.1:99999", "--fs", fs), 1, "between 1 and 65535")
        for args in ([self.a, "ghost"], ["ghost", self.a]):
            self.refused(call("etcfsctl", "fenced", *args, "--yes"), 1, "no node 'ghost'")

    def test_extents_of_a_path_on_the_mount(self):
        path = self.a / "1"
        path.write_bytes(bytes(range(256)) * 160)
        flags = ["--etcd", self.bed.endpoints, "--fs", self.bed.fs]
        for args in ([path], ["1"], [*flags, path], [*flags, "/1"], [self.a, path.stat().st_ino]):
            found = self.report("extents", *args, cwd=self.a)
            self.assertEqual((path.stat().st_ino, 10), (found["ino"], sum(e["blocks"] for e in found["extents"])))
        self.refused(call("etcfsctl", "extents", "5", "--etcd", self.bed.endpoints), 2, "--fs is required")

    def test_control_characters_are_escaped(self):
        name, shown = "x\x1b[2J\ny", r"x\x1b[2J\x0ay"
        for verb, status in (("defrag", 1), ("evacuate", 1), ("trim", 1), ("extents", 2)):
            self.refused(call("etcfsctl", verb, self.a / name), status, shown)
        self.assertIn(shown, self.bed.ctl("extents", name, check=False).stdout)
        point, log = self.bed.mountpoint(name), self.bed.log("node-odd")
        argv = self.bed.mount_argv("odd", "--log-file", log, mountpoint=point)
        self.refused(call("etcfs", *argv[1:]), 1, shown)
        point.mkdir()
        run(argv)
        texts = [call("etcfsctl", verb, point)[1] for verb in ("status", "nodes")]
        run([bin_dir() / "umount.fuse.etcfs", point])
        for text in (*texts, log.read_text()):
            self.assertIn(shown, text)
            self.assertNotIn("\x1b", text)

    def test_legacy_file_mounts_with_a_warning(self):
        config, port = self.bed.dir / "legacy.toml", testbed.free_port()
        config.write_text(f"etcd = {self.bed.endpoints}\nfs = {self.bed.fs}\ndevice = {self.bed.device}\n"
                          f"; a comment\nnode = node-old\nforeground\nmetrics = localhost:{port}\n")
        point = self.bed.mount_by("old", [bin_dir() / "etcfs", "--config", config, "-o", "ro",
                                          self.bed.mountpoint("old")])
        self.assertEqual(os.ST_RDONLY, os.statvfs(point).f_flag & os.ST_RDONLY)
        self.assertIn("/metrics", testbed.http_get(port, "/"))
        self.assertIn(f"warning: {config}:1: not valid TOML", self.bed.log("node-old").read_text())
        self.bed.umount("old")


class SlowHandshake(socketserver.BaseRequestHandler):
    """Relays a connection to etcd, and holds back the first message of a TLS handshake."""

    def handle(self):
        with contextlib.suppress(ConnectionError), socket.create_connection(self.server.etcd) as etcd:
            if self.request.recv(1, socket.MSG_PEEK) == b"\x16":
                time.sleep(1.5)
            other = {etcd: self.request, self.request: etcd}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                other[ready].sendall(data)


class SecureEtcd(InputCase):
    """A second etcd that requires a client certificate and a password."""

    TLS = "--ca ca.pem --cert client.pem --key client.key"

    @classmethod
    def make_certificate(cls, name, issuer=None, days=2):
        request = f"req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -subj /O={name}"
        commands = [f"{request} -x509 -out {name}.pem"] if issuer is None else [
            f"{request} -addext subjectAltName=IP:127.0.0.1 -out csr",
            f"x509 -req -in csr -copy_extensions copy -CA {issuer}.pem -CAkey {issuer}.key -days {days} "
            f"-out {name}.pem"]
        for command in commands:
            run(["openssl", *command.split()], cwd=cls.dir)

    @classmethod
    def etcdctl(cls, command, check=True):
        return run(f"etcdctl --endpoints https://{cls.etcd} {cls.TLS.replace('--ca', '--cacert')} {command}".split(),
                   cwd=cls.dir, check=check)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.dir = cls.bed.dir / "tls"
        cls.dir.mkdir()
        for args in (["ca"], ["other"], ["server", "ca"], ["client", "ca"], ["expired", "ca", -1],
                     ["foreign", "other"]):
            cls.make_certificate(*args)
        for name, text in dict(plain="secret\n", crlf="secret\r\n", bom="\ufeffsecret", empty="", wrong="no").items():
            (cls.dir / name).write_text(text)
        cls.etcd, peer = f"127.0.0.1:{testbed.free_port()}", f"http://127.0.0.1:{testbed.free_port()}"
        cls.bed.spawn("etcd-tls", testbed.etcd_command(
            "data", f"https://{cls.etcd}", peer, "--cert-file=server.pem", "--key-file=server.key",
            "--trusted-ca-file=ca.pem", "--client-cert-auth", "--bcrypt-cost=4"), cwd=cls.dir)
        testbed.wait_for("etcd", lambda: cls.etcdctl("endpoint health", check=False).returncode == 0, 60, 0.1)
        for command in ("user add root:secret", "user add app:first", "role add root", "user grant-role root root",
                        "user grant-role app root", "auth enable"):
            cls.etcdctl(command)
        cls.device = cls.bed.make_device("256M", "tls.img")
        run([bin_dir() / "etcfsctl", "mkfs", "--device", cls.device, "--arena-size", "16MB",
             *cls.flags(f"{cls.TLS} --user root:secret")], cwd=cls.dir)

    @classmethod
    def flags(cls, more, etcd=None):
        return ["--etcd", etcd or cls.etcd, "--fs", "secure", *more.split()]

    def both_refuse(self, flags, cause):
        """The timeouts are longer than call() waits: neither program may sit them out."""
        self.refused(call("etcfsctl", "df", *flags, "--timeout", "1h", cwd=self.dir), 1, cause)
        self.refused(call("etcfs", self.dir, *flags, "--device", self.device, "--start-timeout", "1h",
                          "--log-file", "refused.log", cwd=self.dir), 1, cause)

    def test_tls_errors_name_their_cause(self):
        for flags, cause in (
                ("", "the server requires TLS"),
                ("--ca .", "Is a directory"),
                ("--ca empty", "the file is empty"),
                ("--ca plain", "holds no PEM certificate"),
                ("--ca other.pem", "certificate fails verification against --ca"),
                ("--ca other.pem --user root --password-file plain", "certificate fails verification"),
                ("--ca ca.pem", "requires a TLS client certificate"),
                ("--ca ca.pem --cert client.pem", "--cert is given without --key"),
                ("--ca ca.pem --key client.key", "--key is given without --cert"),
                ("--ca ca.pem --cert client.key --key client.pem", "they are swapped"),
                ("--ca ca.pem --cert client.pem --key other.key", "does not match the certificate"),
                ("--ca ca.pem --cert expired.pem --key expired.key", "has expired"),
                ("--ca ca.pem --cert foreign.pem --key foreign.key", "rejects the TLS client certificate")):
            with self.subTest(flags):
                self.both_refuse(self.flags(flags), cause)
        self.both_refuse(self.flags(self.TLS, self.etcd.replace("127.0.0.1", "localhost")), "hostname mismatch")
        self.both_refuse(self.flags(self.TLS, self.bed.endpoints), "the server does not use TLS")

    def test_doctor_names_the_first_certificate_to_expire(self):
        self.make_certificate("lasting", "ca", 400)
        for name, result, text in (("lasting", "warning", f"the certificate of {self.etcd} expires"),
                                   ("expired", "error", "expired.pem has expired")):
            flags = self.flags(f"--ca ca.pem --cert {name}.pem --key {name}.key --user root:secret")
            checks = json.loads(call("etcfsctl", "doctor", "--json", *flags, cwd=self.dir)[1])["checks"]
            (found,) = (check for check in checks if check["name"] == "certificates")
            self.assertEqual(found["result"], result)
            self.assertIn(text, found["detail"])

    def test_slow_handshake_is_diagnosed(self):
        with socketserver.ThreadingTCPServer(("127.0.0.1", 0), SlowHandshake) as relay:
            relay.etcd = tuple(self.etcd.split(":"))
            threading.Thread(target=relay.serve_forever).start()
            try:
                self.both_refuse(self.flags("--ca other.pem", f"127.0.0.1:{relay.server_address[1]}"),
                                 "certificate fails verification")
            finally:
                relay.shutdown()

    def test_libraries_are_not_finalized_while_grpc_threads_run(self):
        for program, *args in (["etcfsctl", "df", *self.flags("--ca ca.pem")],
                               ["etcfs-csi", "--probe", "--endpoint", "absent.sock", "--timeout", "1s"]):
            done = run(["env", "LD_DEBUG=libs", bin_dir().resolve() / program, *args], check=False, cwd=self.dir)
            self.assertEqual((1, True, False),
                             (done.returncode, "calling init" in done.stdout, "calling fini" in done.stdout), program)

    def test_password_files(self):
        login = f"{self.TLS} --user root --password-file "
        for name in ("plain", "crlf", "bom"):
            self.assertEqual("secure", self.report("df", *self.flags(login + name), cwd=self.dir)["fs"])
        for name, cause in (("wrong", "wrong password for user 'root'"), ("empty", "is empty"),
                            (".", "Is a directory"), ("missing", "No such file"), ("/dev/zero", "too large")):
            self.both_refuse(self.flags(login + name), cause)
        self.both_refuse(self.flags(self.TLS), "check --fs and the role of the certificate's user")
        self.both_refuse(self.flags(f"{self.TLS} --user root"), "needs a password")

    def test_mount_lends_its_credentials_and_follows_a_new_password(self):
        (self.dir / "app").write_text("first\r\n")
        point = self.bed.mount_by("tls", [
            "env", "-C", self.dir, bin_dir().resolve() / "etcfs", "-f", self.bed.mountpoint("tls"), "--device",
            self.device, *self.flags(f"{self.TLS} --user app --password-file app")])
        self.assertEqual("secure", self.report("df", point)["fs"])
        (self.dir / "app").write_text("second\n")
        run(["sh", "-c", f"echo second | etcdctl --endpoints https://{self.etcd} --cacert ca.pem --cert client.pem "
             "--key client.key --user root:secret user passwd app --interactive=false"], cwd=self.dir)
        (point / "f").write_text("after")
        self.assertEqual(5, self.report("extents", point / "f")["size"])
        self.bed.umount("tls")


if __name__ == "__main__":
    testbed.main()
