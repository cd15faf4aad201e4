"""Creates a filesystem on a loop device, and mounts, signals and unmounts its nodes."""

import json
import os
import pathlib
import re
import shlex
import signal
import sys
import time

from . import node_logs, scraper
from .cleanup import diagnose
from .commands import BedError, run, tail
from .etcd import EtcdBed
from .mounts import attach_loop, mounts_under, unmount
from .network import free_port
from .paths import REPO, bin_dir, is_first_release, release_bin_dir
from .polling import poll, wait_for
from .processes import children_of, kill_recorded, reap, recorded_pid, start_time, wait_gone


class Testbed(EtcdBed):
    """Node x is the process and the host `node-x`, mounted on mnt/x. Methods block, and raise BedError on failure."""

    scraped = False  # whether each node gets --metrics and a scraper.py
    mount_wait_s = 30

    def __init__(self, directory, fs="test", deadline_s=None):
        super().__init__(directory, deadline_s)
        self.fs = fs
        for sub in ("mnt", "nodes"):
            (self.dir / sub).mkdir(exist_ok=True)
        self.logs = node_logs.NodeLogs(self.dir / "log")

    def make_device(self, size="1G", name="disk.img"):
        image = self.dir / name
        with open(image, "wb") as f:
            f.truncate(parse_size(size))
        device = attach_loop(image)
        if name == "disk.img":
            self.device = device
        return device

    def ctl(self, *args, check=True, timeout=120):
        """etcfsctl VERB --etcd … --fs … ARGS"""
        return run([bin_dir() / "etcfsctl", args[0], "--etcd", self.endpoints, "--fs", self.fs,
                    *args[1:]], check=check, timeout=timeout)

    def status(self):
        return json.loads(self.ctl("status", "--json").stdout)

    def mkfs(self, *args):
        program = bin_dir() / "etcfsctl"
        if is_first_release("b"):
            args = ("--no-features", *args)
        elif release_bin_dir("b"):  # it enables only the features that its nodes know
            program = release_bin_dir("b") / "etcfsctl"
        if self.members[0] != "127.0.0.1" and "--insecure-etcd" in run([program, "mkfs", "--help"]).stdout:
            args = ("--insecure-etcd", *args)  # the network is the bed's own, and earlier releases lack the option
        return run([program, "mkfs", "--etcd", self.endpoints, "--fs", self.fs, "--device", self.device, *args])

    def mountpoint(self, node):
        return self.dir / "mnt" / node

    def mount_argv(self, node, *args, device=None, mountpoint=None):
        return [str(a) for a in self.on_host(f"node-{node}", [
            (release_bin_dir(node) or bin_dir()) / "etcfs", "--etcd", self.endpoints, "--fs", self.fs, "--device",
            device or self.device, "--node", f"node-{node}", mountpoint or self.mountpoint(node), *args])]

    def mount(self, node, *args):
        """Mounts a node with its daemon in the foreground of a process of ours; returns the path."""
        return self.mount_by(node, self.mount_argv(node, "--foreground", *args))

    def mount_by(self, node, argv):
        """The same with any program that serves the node's mount point and stays in the foreground."""
        self.mountpoint(node).mkdir(exist_ok=True)
        (self.dir / "nodes" / node).write_text(json.dumps([str(a) for a in argv]))
        return self.remount(node)

    def remount(self, node):
        """Mounts a node again with its last command. Unmounts it first if it is mounted."""
        point = self.mountpoint(node)
        if mounts_under(point):
            self.umount(node)
        if self.pid(node) is not None:  # its record must not be lost: teardown needs it
            raise BedError(f"node {node}: its last daemon still runs")
        self.start_node(node, json.loads((self.dir / "nodes" / node).read_text()))
        if not poll(lambda: mounts_under(point) or self.pid(node) is None, self.mount_wait_s, 0.01):
            diagnose(self.dir)
            raise self._error(node, f"not mounted after {self.mount_wait_s} s")
        reap()
        if not mounts_under(point):
            raise self._error(node, "the daemon has ended without mounting")
        run(["stat", "-f", point], timeout=self.mount_wait_s)
        return point

    def remount_command(self, node):
        """A shell command with which another program can call remount()."""
        return shlex.join([sys.executable, str(REPO / "tests/e2e/testbed.py"), "remount", str(self.dir), node])

    @property
    def metrics_addresses(self):
        return {path.name.removeprefix("metrics-"): json.loads(path.read_text()) for path in self.dir.glob("metrics-*")}

    def start_node(self, node, argv):
        record = self.dir / f"metrics-{node}"  # a file, because another process may remount the node
        record.unlink(missing_ok=True)
        if is_first_release(node) or not (self.scraped and accepts_metrics_option(argv)):  # a scrape crashes 0.1.0
            self.spawn(f"node-{node}", argv)
            return
        host, port = self.address_of(f"node-{node}"), free_port()
        record.write_text(json.dumps([host, port]))
        pid = self.spawn(f"node-{node}", [*argv, "--metrics", f"{host}:{port}"]).pid
        self.spawn(f"scraper-{node}-{pid}", [sys.executable, scraper.__file__, pid, host, port])

    def scrape_idle_nodes(self):
        """Scrapes each mounted node after more than a second without requests. Returns the failures."""
        nodes = [node for node in self.metrics_addresses if self.pid(node) and mounts_under(self.mountpoint(node))]
        if nodes:
            time.sleep(max(scraper.PAUSES_S))
        return [f"scraping the idle node {node} failed: {error!r}" for node in nodes
                if (error := scraper.scrape(*self.metrics_addresses[node]))]

    def umount(self, node):
        """Unmounts and waits for the daemon's end: only then has it left the cluster."""
        if not unmount(self.mountpoint(node), self.umount_wait_s):
            raise self._error(node, "umount had to be forced")
        if not wait_gone(self.pid_file(f"node-{node}"), self.umount_wait_s):
            raise self._error(node, "the daemon still runs after umount")

    def _error(self, node, text):
        return BedError(f"node {node}: {text}\n{tail(self.log(f'node-{node}'))}")

    def pid(self, node):
        return recorded_pid(self.pid_file(f"node-{node}"))

    def signal(self, node, sig):
        """SIGSTOP and SIGCONT concern the whole node, others its supervisor, who passes them on."""
        return kill_recorded(self.pid_file(f"node-{node}"), sig)

    def serving(self, node):
        """The process that serves the node's mount; its supervisor starts another when it dies."""
        return wait_for(f"a serving process of node {node}",
                        lambda: next(filter(start_time, children_of(self.pid(node))), None), self.kill_wait_s, 0.001)

    def kill_serving(self, node):
        """kill -9 of the serving process alone: the node goes on."""
        os.kill(self.serving(node), signal.SIGKILL)

    def replace_serving(self, node, kill=False):
        """Reloads the node, or kills its serving process. Waits for the end of that process."""
        serving = self.serving(node)
        os.kill(*((serving, signal.SIGKILL) if kill else (self.pid(node), signal.SIGUSR2)))
        wait_for("the end of the serving process", lambda: start_time(serving) is None)

    def kill(self, node):
        """Kills the whole node with SIGKILL, and removes its dead mount."""
        if self.signal(node, signal.SIGKILL) is None:
            raise BedError(f"node {node} does not run")
        self.kill_dead_mount(node)

    def kill_dead_mount(self, node):
        """Takes away the mount of a daemon that has been killed."""
        wait_gone(self.pid_file(f"node-{node}"), self.kill_wait_s)
        while mounts_under(self.mountpoint(node)):  # somebody else's umount may end just now
            run(["umount", "-l", self.mountpoint(node)], check=False)

    def wait_for_log(self, node, text, start=0, seconds=60):
        """Waits for the text in the node's log from the offset `start` on, and returns that part of the log."""
        log = self.log(f"node-{node}")
        wait_for(f"node {node} to log {text!r}", lambda: text in log.read_text()[start:], seconds,
                 details=lambda: tail(log))
        return log.read_text()[start:]

    def error_lines(self):
        """ERROR lines and failed assertions in the logs of all nodes."""
        return [str(line) for line in node_logs.NodeLogs(self.dir / "log").new_lines() if line.is_error()]

    def problems(self):
        """Missing and unexpected ERROR lines, and failed scrapes, since the last call."""
        found = self.logs.problems()
        for log in sorted((self.dir / "log").glob("scraper-*")):
            if text := log.read_text():
                found.append(f"{log.name}: {text}")
                log.write_text("")
        return found


def accepts_metrics_option(argv):
    """Whether the command starts etcfs, and leaves the metrics address to the bed."""
    configs = [pathlib.Path(path) for option, path in zip(argv, argv[1:]) if option == "--config"]
    texts = [*argv, *(path.read_text(errors="replace") for path in configs if path.is_file())]
    return "--foreground" in argv and not any(re.search(r"--metrics(?!-)|\bmetrics\W*=", text) for text in texts)


def parse_size(text):
    units = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30}
    return int(text[:-1]) * units[text[-1]] if text[-1] in units else int(text)


def load(directory, fs):
    """An existing bed, for a process that did not make it (no janitor, ownership untouched)."""
    bed = Testbed.__new__(Testbed)
    bed.dir, bed.fs, bed.janitor = pathlib.Path(directory).resolve(), fs, None
    bed.scraped = bool(bed.metrics_addresses)
    bed.ports = json.loads((bed.dir / "etcd.json").read_text())
    return bed
