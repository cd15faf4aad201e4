#!/usr/bin/env python3
"""`./dev demo`: two nodes of one filesystem on this machine, left mounted; `./dev demo stop`.

Everything stands under one directory, $ETCFS_DEMO_DIR (default /tmp/etcfs-demo): an etcd on loopback
with ports, data and a key of its own, an image file behind a loop device, both mount points and all logs.

Commands: start, stop, and for docs/tutorial.md: kill a|b, mount a|b.
"""

import contextlib
import os
import pathlib
import shlex
import ssl
import subprocess
import sys
from http.client import HTTPSConnection

import testbed

DIR = pathlib.Path(os.environ.get("ETCFS_DEMO_DIR") or "/tmp/etcfs-demo")
MARK = "made-by-etcfs-demo"


class Demo(testbed.Testbed):
    """Only root can reach its etcd, disk and logs. One self-signed certificate serves etcd and its clients."""

    def __init__(self) -> None:
        super().__init__(DIR, fs="demo")
        keys = self.dir / "keys"
        keys.mkdir(mode=0o700)
        (self.dir / "log").chmod(0o700)
        (self.dir / "disk.img").touch(mode=0o600)
        self.cert, self.key = keys / "cert.pem", keys / "key.pem"
        testbed.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                     "-days", "3650", "-subj", "/CN=etcfs-demo", "-addext", "subjectAltName=IP:127.0.0.1",
                     "-out", self.cert, "-keyout", self.key])
        self.tls = [f"--ca={self.cert}", f"--cert={self.cert}", f"--key={self.key}"]

    def start_member(self, i: int) -> subprocess.Popen[bytes]:
        client, peer = (f"https://127.0.0.1:{port}" for port in self.ports[i])
        flags = "client-cert-auth", f"trusted-ca-file={self.cert}", f"cert-file={self.cert}", f"key-file={self.key}"
        options = [f"--{side}{flag}" for side in ("", "peer-") for flag in flags]
        return self.spawn(f"etcd-{i}", testbed.etcd_command(self.dir / f"etcd-{i}", client, peer, *options))

    def _get(self, i: int, path: str) -> str:
        context = ssl.create_default_context(cafile=self.cert)
        context.load_cert_chain(self.cert, self.key)
        with contextlib.closing(HTTPSConnection("127.0.0.1", self.ports[i][0], timeout=5, context=context)) as etcd:
            etcd.request("GET", path)
            return etcd.getresponse().read().decode()


def show(argv):
    print("\n$ " + " ".join(str(a) for a in argv), flush=True)
    subprocess.run([str(a) for a in argv], check=True, timeout=60)


def step(text):
    print(f"== {text}", flush=True)


def check_directory() -> None:
    """Anyone can create the directory, and its files name the processes to kill and the commands to run."""
    if DIR.lstat().st_uid != os.geteuid() or not (DIR / MARK).exists():
        sys.exit(f"demo: {DIR} exists and is not the demo's; move it away or set ETCFS_DEMO_DIR")


def write_shell_settings() -> None:
    """The file that the tutorial's shell reads."""
    programs = shlex.quote(str(testbed.bin_dir().resolve()))
    command = shlex.join(["env", f"ETCFS_DEMO_DIR={DIR.resolve()}", sys.executable, os.path.abspath(__file__)])
    (DIR / "env").write_text(f'PATH={programs}:$PATH\ndemo() {{ {command} "$@"; }}\n')


def change_node(verb: str, node: str) -> None:
    if node not in ("a", "b"):
        raise testbed.BedError(f"there is no node {node!r}; the nodes are a and b")
    if not DIR.exists():
        raise testbed.BedError("the demo does not run; start it with ./dev demo")
    check_directory()
    bed = testbed.load(DIR, "demo")
    if verb == "kill":
        bed.kill(node)
        print(f"killed node-{node} and removed its dead mount")
    elif testbed.mounts_under(bed.mountpoint(node)) and bed.pid(node) is not None:
        raise testbed.BedError(f"node-{node} is mounted already")
    else:
        print(f"mounted node-{node} at {bed.remount(node)}")


def stop(quiet=False):
    if not DIR.exists():
        if not quiet:
            print(f"the demo does not run (there is no {DIR})")
        return True
    check_directory()
    clean = testbed.teardown(DIR)
    if not quiet:
        print("the demo is taken down" + ("" if clean else "; a busy mount or a stuck daemon was removed by force"))
    return clean


def start():
    if DIR.exists():
        step(f"taking down the earlier demo in {DIR}")
        stop(quiet=True)
    DIR.mkdir(parents=True)
    (DIR / MARK).touch()
    write_shell_settings()
    bed = Demo()
    step("starting an etcd of its own on loopback, for clients with the demo's key")
    bed.start_etcd()
    step("making an image file of 1 GiB and a loop device on it: the shared disk")
    bed.make_device("1G")
    step(f"etcfsctl mkfs --etcd {bed.endpoints} --fs demo --device {bed.device} {' '.join(bed.tls)}")
    print(bed.mkfs(*bed.tls).stdout, end="")
    a, b = (bed.mountpoint(n) for n in "ab")
    options = [*bed.tls, "-o", "nosuid,nodev"]
    for node in "ab":
        step("mounting node " + node + ": " + " ".join(bed.mount_argv(node, *options)))
        bed.mount(node, *options)
    step("writing a file on node A")
    (a / "hello.txt").write_text("written on node A\n")
    step("reading it on node B")
    text = (b / "hello.txt").read_text()
    print(text, end="")
    if text != "written on node A\n":
        raise testbed.BedError(f"node B read {text!r}")
    (b / "answer.txt").write_text("written on node B\n")
    show(["ls", "-l", a])
    show(["ls", "-l", b])
    show([testbed.bin_dir() / "etcfsctl", "status", a])
    print(f"""
Both nodes stay mounted:
  node A  {a}
  node B  {b}
  etcfsctl status {a}      (in {testbed.bin_dir()})
  logs    {DIR}/log
To take all of it down:  ./dev demo stop
Next, docs/tutorial.md kills a node, takes a snapshot and recovers a damaged file.""")


def main(argv):
    if argv == ["stop"]:
        return 0 if stop() else 1
    if len(argv) == 2 and argv[0] in ("kill", "mount"):
        try:
            change_node(argv[0], argv[1].removeprefix("node-"))
        except testbed.BedError as e:
            sys.exit(f"demo: {e}")
        return 0
    if argv != ["start"]:
        print(__doc__, file=sys.stderr)
        return 2
    try:
        start()
        return 0
    except (testbed.BedError, OSError, subprocess.SubprocessError) as e:
        print(f"\ndemo: {e}\ndemo: failed, taking everything down again", file=sys.stderr)
        if DIR.exists():
            testbed.show_logs(DIR)
            stop(quiet=True)
        return 1
    except KeyboardInterrupt:
        print("\ndemo: interrupted, taking everything down again", file=sys.stderr)
        stop(quiet=True)
        return 130


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
