#!/usr/bin/env python3
"""`./dev demo`: two nodes of one filesystem on this machine, left mounted; `./dev demo stop`.

Everything stands under one directory, $ETCFS_DEMO_DIR (default /tmp/etcfs-demo): an etcd on loopback
with ports and data of its own, an image file behind a loop device, both mount points and all logs.

Commands: start, stop, and for docs/tutorial.md: kill a|b, mount a|b.
"""

import os
import pathlib
import shlex
import subprocess
import sys

import testbed

DIR = pathlib.Path(os.environ.get("ETCFS_DEMO_DIR") or "/tmp/etcfs-demo")
MARK = "made-by-etcfs-demo"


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
    bed = testbed.Testbed(DIR, fs="demo")
    step("starting an etcd of its own on loopback")
    bed.start_etcd()
    step("making an image file of 1 GiB and a loop device on it: the shared disk")
    bed.make_device("1G")
    step(f"etcfsctl mkfs --etcd {bed.endpoints} --fs demo --device {bed.device}")
    print(bed.mkfs().stdout, end="")
    a, b = (bed.mountpoint(n) for n in "ab")
    for node in "ab":
        step("mounting node " + node + ": " + " ".join(bed.mount_argv(node)))
        bed.mount(node)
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
    show([testbed.bin_dir() / "etcfsctl", "status", "--etcd", bed.endpoints, "--fs", "demo"])
    print(f"""
Both nodes stay mounted:
  node A  {a}
  node B  {b}
  etcfsctl status --etcd {bed.endpoints} --fs demo      (in {testbed.bin_dir()})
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
