"""Programs that write a file in several steps without fsync, and carry on after EIO.

Each one stays on one node, and pauses between its calls so that faults hit it halfway. Afterwards another node must
see what a crash could have left: an earlier version, the whole new one, or, where the program writes under the final
name, a beginning of the new one.
"""

import collections
import contextlib
import errno
import os
import shutil
import time

import content
import testbed
from content import CELL
from state import NODES, SYNCED, History
from testbed.workers import opened
from worker import Worker

CREATE = os.O_WRONLY | os.O_CREAT
PIECES = 3
MEMBERS = ("first", "below/second", "third")  # of a published directory, one for each piece

# A file has between `least` and `most` bytes of this version. None in place of this means that it does not exist.
Version = collections.namedtuple("Version", "number least most")


class Publisher(Worker):
    """A subclass has sequence(), which makes one version. Its paths begin with self.top."""

    reuses_files = False

    def __init__(self, state, home, area):
        super().__init__(state, f"{type(self).__name__.lower()}-{home}")
        self.home, self.area = home, area
        self.files = {}  # name -> History

    def directory(self, node):
        return self.state.path(node, self.area, self.name)

    def create_files(self):
        self.directory(self.home).mkdir()

    def bytes_of(self, number, size):
        return content.cell_range(self.name, number, 0, size // CELL + 1)[:size]

    def step(self):
        self.attempt(self.run_sequence, node=self.home, reports_loss=self.reuses_files)
        self.verify_all()
        for name in list(self.files)[:-2]:
            del self.files[name]
        self.attempt(self.remove_leftovers, reports_loss=False)

    def review(self):
        self.verify_all()
        self.insist(self.run_sequence, node=self.home, reports_loss=self.reuses_files)
        self.verify_all()

    def run_sequence(self):
        sizes = [self.random.choice([100, 3000, 4096, 70000]) for _ in range(PIECES)]
        data = self.bytes_of(self.version, sum(sizes))
        self.pieces = [data[sum(sizes[:i]):sum(sizes[:i + 1])] for i in range(PIECES)]
        self.whole, self.error = Version(self.version, len(data), len(data)), None
        # The descriptor ties all steps to one mount. The death of a node would have ended a real program.
        with opened(self.directory(self.node), os.O_PATH) as top:
            self.top = f"/proc/self/fd/{top}"
            history = self.sequence()
        if self.error:
            raise self.error
        history.add(self.whole, self.stamp)

    def may_become(self, name, least):
        history = self.files.setdefault(name, History(self.state, None))
        history.add(self.whole._replace(least=least))
        return history

    def pause(self):
        if not self.state.run.review:
            time.sleep(self.random.choice([0, 0, 0.1, 0.5, 2.5]) * self.random.random())

    def call(self, function, *args):
        """Makes a call whose EIO the program ignores. Any other error ends the sequence."""
        self.pause()
        try:
            function(*args)
            self.log(f"v{self.version} {function.__name__}")
        except OSError as error:
            self.log(f"v{self.version} {function.__name__}: {error}")
            # The SIGKILL of a serving process can fail one write without discarding the earlier ones.
            if error.errno != errno.EIO or self.state.nodes[self.node].killed_until > self.stamp.time:
                raise
            self.error = self.error or error

    @contextlib.contextmanager
    def file(self, name, flags):
        fd = os.open(f"{self.top}/{name}", flags, 0o644)
        self.log(f"v{self.version} open {name}")
        try:
            yield fd
        finally:
            self.call(os.close, fd)

    def write_pieces(self, fd):
        for piece in self.pieces:
            self.call(content.write_all, fd, piece)

    def publish(self, function, source, name):
        if self.random.random() < 0.5:  # after this, the call needs a lock from etcd
            other = self.random.choice([node for node in NODES if node != self.node])
            if self.enter(other):
                with contextlib.suppress(OSError):
                    os.listdir(self.directory(other))
                self.leave(other)
        history = self.may_become(name, self.whole.least)
        self.call(function, source, f"{self.top}/{name}")
        return history

    def read(self, path):
        return content.get(path)

    def verify_all(self):
        for name in list(self.files):
            self.node = self.random.choice([node for node in NODES if node != self.home])
            while name in self.files and not (self.attempt(self.verify, name, reports_loss=False)
                                              and self.undisturbed()):
                time.sleep(1)

    def verify(self, name):
        history, path = self.files[name], self.directory(self.node) / name
        data = self.read(path) if name in os.listdir(path.parent) else None

        def fits(version):
            if version is None or data is None:
                return version is data
            return version.least <= len(data) <= version.most and data == self.bytes_of(version.number, len(data))

        def describe():
            cells = content.cell_versions(self.name, data or b"")
            return (f"{name} has {data and len(data)} bytes, with cells of {dict(collections.Counter(cells))}; "
                    f"allowed: {history.allowed()[-3:]}")

        if not self.require(type(self).__name__.lower(), lambda: any(map(fits, history.allowed())), describe):
            del self.files[name]
        elif self.node != self.home and self.undisturbed():
            history.settle(fits)

    def remove_leftovers(self):
        for path in self.directory(self.node).iterdir():
            if path.name not in (*self.files, "current", "current.tmp"):
                (shutil.rmtree if path.is_dir() else os.unlink)(path)


class Rename(Publisher):
    """Writes, closes and renames over the last version, as an editor or `command >tmp; mv tmp file` does."""

    reuses_files = True

    def sequence(self):
        name, flag = self.random.choice([("current.tmp", os.O_TRUNC), (f"tmp{self.version}", os.O_EXCL)])
        with self.file(name, CREATE | flag) as fd:
            self.write_pieces(fd)
        return self.publish(os.rename, f"{self.top}/{name}", "current")


class Link(Publisher):
    """Publishes a file by a hard link, as a maildir delivery does. The file has a temporary name or none."""

    def sequence(self):
        name, temporary = f"v{self.version}", f"tmp{self.version}"
        if self.random.random() < 0.5:
            with self.file(".", os.O_WRONLY | os.O_TMPFILE) as fd:
                self.write_pieces(fd)
                return self.publish(testbed.link_open_file, fd, name)
        with self.file(temporary, CREATE | os.O_EXCL) as fd:
            self.write_pieces(fd)
        return self.publish(os.link, f"{self.top}/{temporary}", name)


class Directory(Publisher):
    """Fills a directory and then renames it, as a deployment does."""

    def sequence(self):
        stage = f"tmp{self.version}"
        os.mkdir(f"{self.top}/{stage}")
        os.mkdir(f"{self.top}/{stage}/below")
        for member, piece in zip(MEMBERS, self.pieces):
            with self.file(f"{stage}/{member}", CREATE | os.O_EXCL) as fd:
                self.call(content.write_all, fd, piece)
        return self.publish(os.rename, f"{self.top}/{stage}", f"v{self.version}")

    def read(self, path):
        return b"".join(content.get(path / member) for member in MEMBERS if (path / member).exists())


class Rewrite(Publisher):
    """Truncates the last version and writes the next one, as `command >file` does."""

    reuses_files = True

    def sequence(self):
        history, flag = self.may_become("current", 0), self.random.choice([os.O_TRUNC, 0])
        with self.file("current", CREATE | flag) as fd:
            if not flag:
                os.ftruncate(fd, 0)
            self.write_pieces(fd)
        return history


class Sequential(Publisher):
    """Writes a new file from start to end through one descriptor, and sometimes syncs a part."""

    def sequence(self):
        history, written = self.may_become(name := f"v{self.version}", 0), 0
        with self.file(name, CREATE | os.O_EXCL | self.random.choice([0, os.O_APPEND])) as fd:
            for piece in self.pieces:
                self.call(content.write_all, fd, piece)
                written += len(piece)
                if self.random.random() < 0.2:
                    self.call(os.fsync, fd)
                    if not self.error:
                        history.add(self.whole._replace(least=written), SYNCED)
        return history


class Append(Publisher):
    """Opens the file for each piece, as `command >>file` does. It gives up the file when it has been told of a loss."""

    def sequence(self):
        history = self.may_become(name := f"v{self.version}", 0)
        for i, piece in enumerate(self.pieces):
            with self.file(name, os.O_APPEND | (os.O_WRONLY if i else CREATE)) as fd:
                self.call(content.write_all, fd, piece)
            if self.error:
                break
        return history


KINDS = (Rename, Link, Directory, Rewrite, Sequential, Append)
