#!/usr/bin/env python3
"""Light work of several nodes in one directory is forwarded, stays coherent, and takes effect once."""

import concurrent.futures
import contextlib
import errno
import fcntl
import mmap
import os
import pathlib
import random
import re
import subprocess
import sys
import threading
import time

import testbed
from ctl_case import CtlCase
from testbed import wait_for

PAUSE_S = 0.005
LINE = b"%s %09d\n"


def work(directory, node, stop):
    """Appends to the log and passes a file through its life. A repeated change would fail or show in the log."""
    log, steps = os.open(f"{directory}/log", os.O_WRONLY | os.O_APPEND), 0
    while not stop.wait(PAUSE_S):
        line, name = LINE % (node.encode(), steps), f"{directory}/{node}.{steps}"
        assert os.write(log, line) == len(line)
        fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
        os.write(fd, line)
        os.close(fd)
        os.rename(name, name + ".done")
        assert os.stat(name + ".done").st_size == len(line)
        os.unlink(name + ".done")
        steps += 1
    os.close(log)
    return steps


def count_sessions(directory, names):
    """Increments the number in each named file under flock."""
    for name in names:
        with open(directory / name, "r+b", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            os.pwrite(file.fileno(), b"%09d" % (int(file.read()) + 1), 0)
        time.sleep(PAUSE_S)


class Forwarding(CtlCase):
    nodes = ("a", "b", "c")

    def metric(self, node, name, label=""):
        host, port = self.bed.metrics_addresses[node]
        page = testbed.http_get(port, "/metrics", host)
        return int(re.search(rf"^etcfs_{name}{{.*{label}.*}} (\d+)$", page, re.M)[1])

    def total(self, name, label=""):
        return sum(self.metric(node, name, label) for node in self.nodes)

    def senders(self):
        return [node for node in self.nodes if self.metric(node, "served_directories") == 0]

    def counts(self):
        return self.total("forwarded_operations_total", 'outcome="done"'), self.total("locks_given_up_total")

    def await_service(self):
        """Waits for 200 forwarded operations without a handoff."""
        since = None

        def served():
            nonlocal since
            with contextlib.suppress(OSError):  # a node is restarting
                forwarded, handoffs = self.counts()
                if not since or handoffs != since[1]:
                    since = forwarded, handoffs
                return forwarded >= since[0] + 200
            return False

        wait_for("a service", served, 60, 0.1)

    @contextlib.contextmanager
    def shared_directory(self):
        """Yields the directory on each node while all nodes work in it, and then checks the log."""
        paths = {node: pathlib.Path(self.bed.mountpoint(node), self._testMethodName) for node in self.nodes}
        paths["a"].mkdir()
        (paths["a"] / "log").touch()
        stop = threading.Event()
        with concurrent.futures.ThreadPoolExecutor(len(paths)) as pool:
            workers = {node: pool.submit(work, path, node, stop) for node, path in paths.items()}
            try:
                self.await_service()
                yield paths
            finally:
                stop.set()
        expected = [LINE % (node.encode(), n) for node, worker in workers.items() for n in range(worker.result())]
        self.assertEqual(expected, sorted((paths["b"] / "log").read_bytes().splitlines(True), key=lambda line: line[0]))
        self.assertEqual(["log"], os.listdir(paths["c"]))

    def sender_and_server(self):
        sender, _, server = sorted(self.nodes, key=lambda node: self.metric(node, "served_directories"))
        return sender, server

    def test_the_serving_node_truncates_a_mapped_file_beside_forwarded_writes(self):
        def extend(path):
            with open(os.open(path, os.O_WRONLY), "wb", buffering=0) as file:
                for _ in range(100):
                    os.pwrite(file.fileno(), b"line\n", size)
                    time.sleep(PAUSE_S)

        size, stores = 2 * mmap.PAGESIZE, 0
        with self.shared_directory() as paths, concurrent.futures.ThreadPoolExecutor() as pool:
            sender, server = self.sender_and_server()
            (paths[server] / "f").write_bytes(bytes(size))
            with open(paths[server] / "f", "r+b", buffering=0) as file, mmap.mmap(file.fileno(), size) as mapping:
                writer = pool.submit(extend, paths[sender] / "f")
                while not writer.done():
                    stores += 1
                    mapping[:9] = b"%09d" % stores
                    file.truncate(size)
                    time.sleep(PAUSE_S / 10)
                writer.result()
            self.assertEqual(b"%09d" % stores, (paths[sender] / "f").read_bytes()[:9])
            (paths[server] / "f").unlink()

    def repeat_until_served(self, scenario):
        """A stall can end the service under a scenario. It then checks its results all the same, and returns False."""
        def attempt():
            served = scenario(paths)
            if not served:
                self.await_service()
            return served

        with self.shared_directory() as paths:
            wait_for("a service that lasts for the scenario", attempt, 120)

    def test_every_node_sees_a_change_at_once(self):
        def scenario(paths):
            before = self.counts()[0]
            for round_ in range(12):
                one, two, three = (paths[self.nodes[(round_ + i) % 3]] for i in range(3))
                fds = [os.open(one / "f", os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_EXCL, 0o640)]
                fds += [os.open(path / "f", os.O_WRONLY | os.O_APPEND) for path in (two, three)]
                for written, fd in enumerate(fds, 1):
                    os.write(fd, b"x" * 3000)
                    self.assertEqual([3000 * written] * 3, [os.lseek(other, 0, os.SEEK_END) for other in fds])
                    time.sleep(PAUSE_S)
                os.rename(two / "f", two / "g")
                for path in (one, two, three):
                    self.assertEqual((False, 9000), ((path / "f").exists(), (path / "g").stat().st_size))
                os.unlink(three / "g")
                self.assertEqual([False] * 3, [(path / "g").exists() for path in (one, two, three)])
                time.sleep(0.05)  # the serving node asks who uses the file
                for written, fd in enumerate(fds, 1):
                    os.write(fd, b"y")
                    self.assertEqual((0, 9000 + written), (os.fstat(fd).st_nlink, os.fstat(fd).st_size))
                    os.close(fd)
            return self.counts()[0] > before + 200

        self.repeat_until_served(scenario)

    def test_directories_links_and_listings_are_forwarded(self):
        def scenario(paths):
            before = self.counts()[0]
            for round_ in range(6):
                one, two, three = (paths[self.nodes[(round_ + i) % 3]] for i in range(3))
                (one / "sub").mkdir()
                (two / "f").write_bytes(b"data")
                os.link(three / "f", three / "hard")
                os.symlink("hard", one / "soft")
                os.rename(two / "f", two / "sub/f")
                os.chmod(three, 0o750 + round_)
                for path in (one, two, three):
                    self.assertEqual({"hard", "soft", "sub"}, {"f", "hard", "soft", "sub"} & set(os.listdir(path)))
                    self.assertEqual((["f"], 2), (os.listdir(path / "sub"), (path / "sub/f").stat().st_nlink))
                    self.assertEqual(b"data", (path / "soft").read_bytes())
                    self.assertEqual((3, 0o750 + round_), (path.stat().st_nlink, path.stat().st_mode & 0o777))
                with self.assertRaises(OSError) as refusal:
                    (one / "sub").rmdir()
                self.assertEqual(errno.ENOTEMPTY, refusal.exception.errno)
                for name in ("sub/f", "hard", "soft"):
                    (three / name).unlink()
                (two / "sub").rmdir()
                self.assertEqual([2] * 3, [path.stat().st_nlink for path in (one, two, three)])
            return self.counts()[0] > before + 200

        self.repeat_until_served(scenario)

    def test_a_stat_shows_the_directorys_time_after_each_change_of_the_serving_node(self):
        def scenario(paths):
            sender, server = self.sender_and_server()
            for _ in range(50):
                os.mknod(paths[server] / "f")
                changed = paths[server].stat().st_mtime_ns
                self.assertGreaterEqual(paths[sender].stat().st_mtime_ns, changed)
                os.unlink(paths[server] / "f")
                self.assertFalse((paths[sender] / "f").exists())
                time.sleep(PAUSE_S)
            return self.metric(server, "served_directories") > 0

        self.repeat_until_served(scenario)

    def test_a_sender_reads_its_append_through_a_mapping(self):
        script = """
import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_APPEND)
mapping = mmap.mmap(fd, 100_000)
os.ftruncate(fd, 1)
with open(sys.argv[2], "ab") as other:
    other.write(b"b" * 9999)
os.write(fd, b"A" * 5000)
assert mapping[9999:10001] == b"bA"
"""

        def scenario(paths):
            sender, server = self.sender_and_server()
            for _ in range(5):
                (paths[server] / "f").write_bytes(bytes(100_000))
                subprocess.run([sys.executable, "-c", script, paths[sender] / "f", paths[server] / "f"], check=True)
                (paths[server] / "f").unlink()
            return self.metric(server, "served_directories") > 0

        self.repeat_until_served(scenario)

    def test_the_creator_of_a_file_finds_what_the_serving_node_has_added(self):
        def scenario(paths):
            sender, server = self.sender_and_server()
            with open(paths[sender] / "f", "x+b") as created, open(os.devnull, "wb") as null:
                with open(paths[server] / "f", "ab") as other:
                    other.write(b"added")
                self.assertEqual(5, os.sendfile(null.fileno(), created.fileno(), 0, 100))
            (paths[server] / "f").unlink()
            return self.metric(server, "served_directories") > 0

        self.repeat_until_served(scenario)

    def test_locks_shows_the_mode_of_a_directory_and_its_reason(self):
        def modes(path):
            directories = self.report("locks", path)["directories"]
            return [(mode["path"], mode["sharing"], mode["reason"]) for mode in directories]

        name = f"/{self._testMethodName}"
        with self.shared_directory() as paths:
            self.eventually([(name, "served", "forwarding is faster than moving the lock")], lambda: modes(paths["a"]))
            table = self.ctl("locks", paths["b"] / "log").stdout
            self.assertRegex(table, rf"SHARING +NODE.*\n\w+ +node-\w .* {name}\n")
        self.eventually(["moving"], lambda: [sharing for _, sharing, _ in modes(paths["c"])])

    def test_locks_omits_the_mode_of_a_removed_directory(self):
        def shown():
            return [mode["ino"] for mode in self.report("locks", self.bed.mountpoint("a"))["directories"]]

        with self.shared_directory() as paths:
            ino = paths["a"].stat().st_ino
            self.eventually(True, lambda: ino in shown())
        (paths["a"] / "log").unlink()
        paths["a"].rmdir()
        self.eventually(False, lambda: ino in shown(), 5)

    def test_changes_take_effect_once_across_restarts(self):
        with self.shared_directory():
            for node in self.nodes * int(os.environ.get("ETCFS_ROUNDS") or 1):
                self.bed.kill_serving(node)
                self.await_service()

    def test_sessions_borrow_their_files_and_count_exactly(self):
        names = [f"s{n}" for n in range(10)]
        plans = {node: random.Random(node).choices(names, k=60) for node in self.nodes}

        def scenario(paths):
            for name in names:
                (paths["a"] / name).write_bytes(b"%09d" % 0)
            before = self.total("loans_total")
            with concurrent.futures.ThreadPoolExecutor(len(paths)) as pool:
                list(pool.map(lambda node: count_sessions(paths[node], plans[node]), self.nodes))
            lent = self.total("loans_total") > before + 20
            for name in names:
                expected = sum(plan.count(name) for plan in plans.values())
                self.assertEqual([expected] * 3, [int((path / name).read_bytes()) for path in paths.values()])
                os.unlink(paths["b"] / name)
            return lent

        self.repeat_until_served(scenario)

    def test_shared_mappings_of_a_lent_file_are_coherent(self):
        def scenario(paths):
            (paths["a"] / "mapped").write_bytes(bytes(4096))
            before = self.total("loans_total")
            with contextlib.ExitStack() as stack:
                files = [stack.enter_context(open(path / "mapped", "r+b", buffering=0)) for path in paths.values()]
                maps = [stack.enter_context(mmap.mmap(file.fileno(), 4096)) for file in files]
                for turn in range(12):
                    maps[turn % 3][turn] = turn + 1
                    expected = bytes(range(1, turn + 2)).ljust(12, b"\0")
                    self.assertEqual(expected, os.pread(files[(turn + 1) % 3].fileno(), 12, 0))
                    self.assertEqual([expected] * 3, [mapping[:12] for mapping in maps])
                    time.sleep(PAUSE_S)
                lent = self.total("loans_total") > before
                os.unlink(paths["a"] / "mapped")
            return lent

        self.repeat_until_served(scenario)

    def test_a_killed_borrower_keeps_its_data_and_its_flock(self):
        def scenario(paths):
            (paths["a"] / "held").write_bytes(b"old")
            borrower, before = self.senders()[0], self.total("loans_total")
            with open(paths[borrower] / "held", "r+b", buffering=0) as held:
                fcntl.flock(held, fcntl.LOCK_EX)
                held.write(b"unsynced")
                lent = self.total("loans_total") > before
                self.bed.kill_serving(borrower)
                for node in self.nodes:
                    with open(paths[node] / "held", "rb", buffering=0) as other:
                        self.assertEqual(b"unsynced", other.read())
                        self.assertRaises(BlockingIOError, fcntl.flock, other, fcntl.LOCK_EX | fcntl.LOCK_NB)
                os.fsync(held.fileno())
            os.unlink(paths["a"] / "held")
            return lent

        self.repeat_until_served(scenario)


if __name__ == "__main__":
    testbed.main()
