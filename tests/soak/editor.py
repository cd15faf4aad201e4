"""Workers that make every kind of change through changing nodes, in the directory `work` of each area.

| File | Changed by | Content |
|---|---|---|
| `cells*` | one worker, in place | cells, each with a history |
| `p*/own*` | one worker: replaced, rewritten and removed | one record |
| `p1/shared*` | all workers, by rename | one record |
| `log` | all workers, by appending | records |
| `number` | all workers, under flock | a count |
| `p*/**/dir*` | all workers, who move them into each other | a file `fixed` |
"""

import collections
import errno
import fcntl
import json
import mmap
import os
import shutil
import time

import content
from content import CELL, get, put, record, write_all
from state import AREAS, SYNCED, History
from testbed.workers import opened
from worker import Worker, in_child

EDITORS = 5
MOST_CELLS = 1500
PARENTS, DIRECTORIES, SHARED_FILES = 3, 6, 3
SIZE = -1  # the key of a file's size, in cells, among the histories of its cells
RACES = (errno.ENOENT, errno.EEXIST, errno.EINVAL, errno.ENOTEMPTY, errno.ESTALE)


def create_files(top):
    for i in range(DIRECTORIES):
        (directory := top / f"p{i % PARENTS}/dir{i}").mkdir(parents=True)
        put(directory / "fixed", record("fixed", 0, i, 6000))
    for name in ("log", *(f"cells{editor}.{i}" for editor in range(EDITORS) for i in (0, 1))):
        put(top / name, b"")
    for i in range(SHARED_FILES):
        put(top / f"p1/shared{i}", record(f"shared{i}", 0, 0, 50))
    put(top / "number", b"%12d" % 0)


def damage(path, data):
    """What is wrong with a file, judged without its history."""
    name = os.path.basename(path)
    if name.startswith("cells"):
        items = content.cell_versions(name, data)
    elif name == "log":
        items = content.appended_records(name, data)
    elif name.startswith(("shared", "fixed")) or name.startswith("own") and data:
        items = [content.version_of(name.removesuffix("-link"), data)]
    else:
        items = []
    return next((f"{path}: {item} at item {i}" for i, item in enumerate(items) if isinstance(item, str)), None)


def broken_rules(tree):
    """Checks what must hold for `work` at every moment."""
    yield from filter(None, (damage(path, data) for path, (_, data) in tree.items() if data is not None))
    directories = sorted(name for name in map(os.path.basename, tree) if name.startswith("dir"))
    if directories != [f"dir{i}" for i in range(DIRECTORIES)]:
        yield f"the directories are {directories}"
    names = collections.Counter(status.st_ino for status, _ in tree.values())
    subdirectories = collections.Counter(os.path.dirname(path) for path, (_, data) in tree.items() if data is None)
    for path, (status, data) in tree.items():
        links = 2 + subdirectories[path] if data is None else names[status.st_ino]
        if status.st_nlink != links:
            yield f"{path} has {status.st_nlink} links instead of {links}"


def store_mapped(fd, offset, data, sync):
    """The kernel copies the data into the mapping, so that a failed page fault is an error instead of SIGBUS."""
    with mmap.mmap(fd, 0) as mapping, open(os.memfd_create("cells"), "wb", 0) as source:
        source.write(data)
        with memoryview(mapping) as view, view[offset:offset + len(data)] as part:
            if os.preadv(source.fileno(), [part], 0) < len(data):
                raise OSError(errno.EFAULT, "a page fault failed")
        if sync:
            mapping.flush()
        else:
            os.close(os.dup(fd))  # Python ignores the error when it closes the mapping's own descriptor


class Editor(Worker):
    def __init__(self, state, number):
        super().__init__(state, f"editor{number}")
        self.number, self.area = number, AREAS[0]
        self.cells = collections.defaultdict(lambda: collections.defaultdict(lambda: History(state, 0)))
        self.own_files = collections.defaultdict(lambda: History(state, "absent"))

    def path(self, name):
        return self.state.path(self.node, self.area, "work", name)

    def log(self, text):
        super().log(f"{self.area} {text}")

    def acknowledge(self, entries, synced):
        for entry in entries:
            entry[1] = SYNCED if synced else self.stamp
        self.log(f"ok synced={synced}")

    def step(self):
        pick = self.random
        self.area = pick.choice(AREAS)
        cells, own = f"cells{self.number}.{pick.randrange(2)}", f"own{self.number}.{pick.randrange(6)}"
        shared = f"p1/shared{pick.randrange(SHARED_FILES)}"
        weights = {(self.edit, cells): 20, (self.verify_cells, cells): 4, (self.change_own, own): 12,
                   (self.verify_own, own): 8, (self.replace, shared): 6, (self.look, shared): 4,
                   (self.look, f"cells{pick.randrange(EDITORS)}.0"): 2, (self.hold, shared): 1, (self.append,): 12,
                   (self.count,): 8, (self.shuffle,): 10}
        operation, *args = pick.choices(list(weights), list(weights.values()))[0]
        for _ in range(1 if operation in (self.hold, self.verify_cells) else pick.choice([1, 1, 2, 6])):
            self.attempt(operation, *args, expected=RACES if operation == self.shuffle else ())
        if pick.random() < 0.25:
            time.sleep(self.state.pause_s * pick.expovariate(0.25))

    def review(self):
        for verify, files in ((self.verify_cells, self.cells), (self.verify_own, self.own_files)):
            for self.area, name in list(files):
                self.insist(verify, name)

    def plan_edit(self, size):
        """Returns the kind of change, and its ranges as (first cell, count)."""
        pick = self.random
        how = pick.choices(["pwrite", "scatter", "append", "truncate", "mmap", "fallocate", "osync"],
                           [8, 2, 3, 1, 3, 1, 1])[0]
        count = pick.choice([1, 2, 4, 7, 16, 64, 300])
        if how == "scatter":
            return how, [(pick.randrange(MOST_CELLS), pick.choice([1, 4])) for _ in range(40)]
        if how == "append" and size <= MOST_CELLS:
            return how, [(size, count)]
        if how == "mmap" and size:
            return how, [(first := pick.randrange(size), min(count, size - first))]
        if how in ("append", "mmap"):
            return "truncate", [(pick.randrange(size + 1), 0)]
        return how, [(pick.randrange(MOST_CELLS), 0 if how == "truncate" else count)]

    def edit(self, name):
        model, sync = self.cells[self.area, name], self.random.random() < 0.4
        if len(model[SIZE].allowed()) > 1 and not self.verify_cells(name):
            return
        size = model[SIZE].allowed()[-1]
        how, ranges = self.plan_edit(size)
        self.log(f"{how} {name} v{self.version} {ranges} size={size} sync={sync}")
        entries = []
        flags = {"append": os.O_WRONLY | os.O_APPEND, "osync": os.O_WRONLY | os.O_SYNC}.get(how, os.O_RDWR)
        with opened(self.path(name), flags) as fd:
            if os.fstat(fd).st_size != size * CELL or len(model[SIZE].allowed()) > 1:
                return  # a fault has just changed the size, or verify_cells() will report it
            for first, count in ranges:
                if how == "truncate" or first + count > size:
                    entries.append(model[SIZE].add(size := first + count))
                if how == "truncate":
                    entries += [history.add(0) for place, history in model.items() if place >= first]
                    os.ftruncate(fd, first * CELL)
                elif how == "fallocate":
                    os.posix_fallocate(fd, first * CELL, count * CELL)
                else:
                    entries += [model[place].add(self.version) for place in range(first, first + count)]
                    data = content.cell_range(name, self.version, first, count)
                    if how == "mmap":
                        store_mapped(fd, first * CELL, data, sync)
                    else:
                        os.lseek(fd, first * CELL, os.SEEK_SET)
                        write_all(fd, data)
            if sync and how not in ("mmap", "osync"):
                self.random.choice([os.fsync, os.fdatasync])(fd)
        self.acknowledge(entries, sync or how == "osync")

    def verify_cells(self, name):
        """Returns whether the model is exact afterwards."""
        model = self.cells[self.area, name]
        in_doubt = any(len(history.allowed()) > 1 for history in model.values())
        with opened(self.path(name), os.O_RDONLY) as fd:
            if in_doubt:
                os.utime(fd)  # a fenced node may repeat its changes after a read, but not after another change
                os.fsync(fd)
            seen = list(content.cell_versions(name, content.read_all(fd)))
        self.log(f"verify {name} size={len(seen)} in_doubt={in_doubt}")

        def mismatches():
            sizes = model[SIZE].allowed()
            cells = enumerate(seen + [0] * (max(model) + 1 - len(seen)))
            return ([("size", len(seen), sizes)] if len(sizes) == 1 and sizes != [len(seen)] else []) + [
                (place, version, allowed) for place, version in cells
                if version not in (allowed := model[place].allowed())]

        fine = self.require("content", lambda: not mismatches(),
                            lambda: f"{self.area}/{name}: (cell, version, allowed): {mismatches()[:4]}")
        if not self.undisturbed():
            return False
        if in_doubt or not fine:
            model.clear()
            for place, version in ((SIZE, len(seen)), *enumerate(seen)):
                model[place].reset(version)
        return True

    def own_path(self, name):
        return self.path(f"p{content.identity(name) % PARENTS}/{name}")

    def change_own(self, name):
        pick, history, path = self.random, self.own_files[self.area, name], self.own_path(name)
        how, sync = pick.choice(["rename", "rename", "rewrite", "unlink"]), pick.random() < 0.4
        data = record(name, 0, self.version, pick.choice([30, 4096, 9000, 200000]))
        self.log(f"{how} {name} v{self.version} size={len(data)} sync={sync}")
        with opened(path.parent, os.O_RDONLY) as parent:
            if how == "rename":
                entry = history.add(self.version)
                self.write_and_rename(f"p{pick.randrange(PARENTS)}/tmp{self.number}", path.relative_to(self.path("")),
                                      data, sync and pick.random() < 0.5)
            elif how == "rewrite":
                history.add("empty")
                entry = history.add(self.version)
                put(path, data, sync)
            else:
                entry = history.add("absent")
                path.unlink(missing_ok=True)
            if sync:
                os.fsync(parent)
        self.acknowledge([entry], sync and self.undisturbed())

    def verify_own(self, name):
        history = self.own_files[self.area, name]
        try:
            seen = content.version_of(name, get(self.own_path(name)))
        except FileNotFoundError:
            seen = "absent"
        self.log(f"verify {name} {seen}")
        if not self.require("content", lambda: seen in history.allowed(),
                            lambda: f"{self.area}/{name} is {seen}, allowed: {history.allowed()[-8:]}"):
            history.reset(seen)

    def write_and_rename(self, temporary, target, data, sync=False):
        """The descriptor ties both steps to one mount. The death of a node would have ended a real program."""
        with opened(self.path(""), os.O_PATH) as top:
            put(f"/proc/self/fd/{top}/{temporary}", data, sync)
            os.rename(temporary, target, src_dir_fd=top, dst_dir_fd=top)

    def replace(self, name):
        data = record(os.path.basename(name), self.number, self.version, self.random.choice([30, 5000, 70000]))
        self.write_and_rename(f"p0/new{self.number}", name, data)

    def look(self, name):
        """A read of cells may overlap a write, so only foreign data counts there at the first try."""
        for _ in range(4):
            if not (problem := damage(name, get(self.path(name)))):
                return
            if "foreign" in problem:
                return self.wrong("content", f"{self.area}/{problem}")
            if not name.startswith("cells"):
                break
            time.sleep(0.2)
        self.require("content", lambda: False, lambda: f"{self.area}/{problem}")

    def hold(self, name):
        """An open file stays readable after another node has replaced it."""
        with opened(self.path(name), os.O_RDONLY) as fd:
            before = content.read_all(fd)
            time.sleep(0.3)
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            after = os.pread(fd, content.MIB, 0)
        self.require("content", lambda: after == before, lambda: f"{self.area}/{name} changed while it was open")

    def acknowledge_shared(self, name, value, sync):
        self.state.note("acknowledged", json.dumps([self.area, name, value, SYNCED if sync else self.stamp]))

    def append(self):
        sync = self.random.random() < 0.3
        with opened(self.path("log"), os.O_WRONLY | os.O_APPEND) as fd:
            os.write(fd, record("log", self.number, self.version, self.random.choice([40, 333, 5000])))
            if sync:
                os.fsync(fd)
        self.acknowledge_shared("log", [self.number, self.version], sync)

    def count(self):
        sync = self.random.random() < 0.5

        def increment():
            with opened(self.path("number"), os.O_RDWR) as fd:
                fcntl.flock(fd, fcntl.LOCK_EX)
                value = int(os.pread(fd, 12, 0)) + 1
                os.pwrite(fd, b"%12d" % value, 0)
                if sync:
                    os.fsync(fd)
            return value

        self.acknowledge_shared("number", in_child(increment), sync)

    def name_anew(self, function, source, target):
        """A node refuses this for what has lost changes, until the end of the round accepts the loss."""
        try:
            function(source, target)
        except OSError as error:
            node = self.state.nodes[self.node]
            if error.errno != errno.EIO or node.lossy_until < node.loss_accepted:
                raise

    def shuffle(self):
        """Moves directories into each other, and makes and removes hard links and subdirectories."""
        pick, found = self.random, [self.path(f"p{i}") for i in range(PARENTS)]
        for directory in found:
            found += [directory / name for name in os.listdir(directory) if name.startswith("dir") and len(found) < 30]
        movable, target, i = found[PARENTS:], pick.choice(found), pick.randrange(SHARED_FILES)
        how = pick.choice(["move", "move", "link", "unlink", "mkdir", "rmtree"])
        self.log(f"{how} {target} {i}")
        if how == "move" and movable:
            self.name_anew(os.rename, source := pick.choice(movable), target / source.name)
        elif how == "link":
            self.name_anew(os.link, self.path(f"p1/shared{i}"), target / f"shared{i}-link")
        elif how == "unlink":
            os.unlink(target / f"shared{i}-link")
        elif how == "mkdir":
            os.mkdir(target / f"extra{i}")
            put(target / f"extra{i}/x", b"x" * 5000)
            os.rename(target / f"extra{i}/x", target / "x")
        else:
            shutil.rmtree(target / f"extra{i}")
