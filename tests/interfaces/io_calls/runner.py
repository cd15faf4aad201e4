"""Runs one script. Each call goes to its node and then to ext4, and the outcomes must be equal.

ext4 does not share the node's quotas and signals. Of a call that the node may refuse, it repeats only the part that
has succeeded.
"""

import collections
import dataclasses

from . import limits
from .agent import data_of
from .script import CHANGES, CONDITIONS, MAX_OFFSET, MAX_SIZE, NODES, PAGE, Call, flags_of


class Mismatch(Exception):
    """The symptom has no numbers, so that equal faults have equal symptoms."""

    def __init__(self, symptom, details=""):
        super().__init__(f"{symptom}: {details}" if details else symptom)
        self.symptom = symptom


@dataclasses.dataclass
class Failure:
    symptom: str
    message: str
    index: int  # Of the call that has shown it.
    kind: str


@dataclasses.dataclass
class Step:
    """A call whose offsets are numbers, and the state before it."""
    call: Call
    number: int
    flags: set  # Of the descriptor, at present.
    size: int
    position: int
    size_is_stale: bool  # The other node has resized the file since this one last asked for the size.
    node_can_store: bool
    refusals: set
    overwrites_snapshot: bool = False  # Its range has data, which a snapshot may keep.

    @property
    def appends(self):
        given = self.call.flags.split("+")
        return (self.call.verb in ("write", "copy") and not self.stores and "rwf-noappend" not in given
                and ("append" in self.flags or "rwf-append" in given))

    @property
    def may_leave_gaps(self):
        """The parts of a write can arrive or fail singly. The kernel hides a queued RWF_APPEND (fuse_write_flags)."""
        return not self.appends or ("append" not in self.flags and self.call.via in ("aio", "uring"))

    @property
    def stores(self):
        return self.call.title() in ("write/map", "copy/into-map")

    @property
    def loads(self):
        return self.call.title() in ("read/map", "read/private-map", "copy/from-map")

    @property
    def range(self):
        call = self.call
        if call.verb == "truncate":
            return tuple(sorted((self.size, 0 if call.via == "o-trunc" else call.at)))
        begin = self.size if self.appends else self.position if call.at < 0 else call.at
        return begin, begin + call.size

    @property
    def window(self):
        """What concurrent readers read."""
        begin, end = self.range
        return max(0, begin - PAGE), min(end, begin + MAX_SIZE) + PAGE

    @property
    def may_fail_in_part(self):
        """Otherwise the result says exactly what the call has changed."""
        call = self.call
        parts_at_once = "direct" in self.flags or call.via in ("aio", "uring")  # See fuse_direct_IO.
        return call.verb == "fallocate" or call.signal == "kill" or (call.verb in ("write", "copy") and parts_at_once)


def first_foreign_byte(got, *candidates):
    """The index of the first byte that no candidate has at that place, or None."""
    for page in range(0, len(got), PAGE):
        part, choices = got[page:page + PAGE], [candidate[page:page + PAGE] for candidate in candidates]
        if not any(choice.startswith(part) for choice in choices):
            for index in range(len(part)):
                if all(choice[index:index + 1] != part[index:index + 1] for choice in choices):
                    return page + index
    return None


def expect_bytes(symptom, offset, got, *candidates):
    if (index := first_foreign_byte(got, *candidates)) is not None:
        wanted = " or ".join(dict.fromkeys(candidate[index:index + 8].hex() or "the end" for candidate in candidates))
        raise Mismatch(symptom, f"at {offset + index} is {got[index:index + 8].hex()} instead of {wanted}")


def expect(symptom, got, wanted):
    if got != wanted:
        raise Mismatch(symptom, f"{got} instead of {wanted}")


def expect_error(got, wanted):
    if got != wanted:
        raise Mismatch(f"{got or 'success'} instead of {wanted or 'success'}")


def resolve(offset, size):
    if offset.startswith("end"):
        return min(MAX_OFFSET, max(0, size + int(offset[3:] or 0)))
    return -1 if offset == "pos" else min(MAX_OFFSET, int(offset))


class Run:
    def __init__(self, site, counts):
        self._site, self._counts = site, counts
        self._agents, self._ext4 = site.agents, site.agents["ext4"]
        self._flags = {}  # Of each open descriptor, by node and name.
        self._stale = set()  # Pairs of a node and a file.
        self.last_change = "nothing"

    def _limited(self, limit, step):
        applies = limit.applies(step)
        self._counts[limit] += applies
        return applies

    def _open(self, node, descriptor):
        """False if that is rightly refused."""
        if (node, descriptor) in self._flags:
            return True
        error = self._agents[node].open(node, descriptor)
        if error in self._site.errors() and ("r" not in flags_of(descriptor) or not self._exists(descriptor[0])):
            return False
        expect_error(error, "")
        self._ext4.open(node, descriptor)
        self._flags[node, descriptor] = set(flags_of(descriptor))
        return True

    def _exists(self, file):
        return self._ext4.state(file)[0] is not None

    def close(self, selected):
        """Closes the descriptors for which selected(node, name) is true. Returns the first error."""
        errors = []
        for node, descriptor in [key for key in self._flags if selected(*key)]:
            del self._flags[node, descriptor]
            self._ext4.close(node, descriptor)
            errors.append(self._agents[node].close(node, descriptor))
        return next(filter(None, errors), "")

    def execute(self, call, number):
        self._counts["calls"] += 1
        self._site.current_call = call
        if call.verb in CONDITIONS:
            getattr(self._site, call.verb)(*((call.via, call.size) if call.verb == "refuse" else ()))
        elif call.verb in ("close", "exit"):
            expect_error(self.close(lambda node, fd: node == call.node and (call.verb == "exit" or fd == call.fd)), "")
        else:
            needed = [not call.uses_path and call.fd, call.source, call.peek and f"{call.file}:r"]
            if all(self._open(call.node, fd) for fd in needed if fd) and call.verb != "open":
                self._perform(self._prepare(call, number))
            expect_error(self.close(lambda _, fd: "fresh" in fd), "")

    def _prepare(self, call, number):
        size, position = self._ext4.state(call.file, call.node, call.fd)
        size = size or 0
        at = resolve(call.at, size)
        if call.title() == "copy/sendfile":
            at = -1
        elif at < 0 and (call.verb not in ("read", "write", "copy") or call.via == "aio" or "map" in call.via):
            at = min(position, MAX_OFFSET)
        call = call.but(at=at, limit=call.limit and resolve(call.limit, size))
        if call.source:
            source_size = self._ext4.state(call.source[0])[0]
            call = call.but(source_at=resolve(call.source_at, source_size))
            if call.via == "from-map":
                call = call.but(size=max(0, min(call.size, source_size - call.source_at)))
        step = Step(call, number, self._flags.get((call.node, call.fd), set()), size, position,
                    any((call.node, fd[0]) in self._stale for fd in (call.fd, call.source) if fd),
                    any(node == call.node and "rw" in flags for (node, _), flags in self._flags.items()),
                    self._site.errors())
        if step.stores:  # POSIX leaves open what becomes of a store beyond the end.
            step.call = call.but(size=max(0, min(call.size, size - at)))
            step.overwrites_snapshot = self._site.has_snapshots() and self._ext4.has_data(call.file, *step.range)
        return step

    def _perform(self, step):
        call = step.call
        if any(self._limited(limit, step)
               for limit in (limits.QUEUED_APPEND_FLAGS, limits.STALE_SIZE_LIMIT, limits.STORE_OVER_SNAPSHOT)):
            return
        if call.verb in CHANGES:
            self._change(step)
            if (self._ext4.state(call.file)[0] or 0) != step.size:
                self._stale |= {(node, call.file) for node in NODES if node != call.node}
            return
        got = self._agents[call.node].perform(call, step.number)
        if call.verb == "holes":
            self._check_holes(step, got)
            return
        self._compare(step, got)
        if call.verb == "setfl":
            step.flags.difference_update({"append", "direct"})
            step.flags.update(call.flags.split("+"))
        if call.verb == "stat" or call.title() == "seek/end":
            self._stale.discard((call.node, call.file))
        if call.verb == "stat" and not got.blocks and self._ext4.has_data(call.file, 0, step.size):
            raise Mismatch("st_blocks is 0 for a file with data")

    def _change(self, step):
        call, (begin, end) = step.call, step.window
        watcher = self._agents[call.watch[0]] if call.watch and self._exists(call.file) else None
        if watcher:
            before, attempted = self._ext4.content(call.file, begin, end), self._attempted(step)
            watcher.start_watching(call.file, call.watch[2:], begin, end)
        try:
            got = self._agents[call.node].perform(call, step.number, call.peek and (begin, end - begin))
        finally:
            sightings = watcher.stop_watching() if watcher else []
        self.last_change = call.title() + (f" with {got.error}" if got.error else "")
        # A direct read makes its buffer's pages dirty, even if it finds no bytes.
        if (got.count or call.via == "into-map") and self._limited(limits.READ_ONLY_STORE, step):
            error = self._agents[call.node].perform(call.but(verb="flush", via="msync"), 0).error
            expect_error(error, "EROFS" if got.count or error else "")
            self.close(lambda node, _: node == call.node)  # Each descriptor reports the loss.
            return
        if "EROFS" in step.refusals and (got.count or not (got.error or call.verb in ("write", "copy"))):
            raise Mismatch("success instead of EROFS")
        self._compare(step, got)
        if call.peek:
            wanted = self._ext4.content(call.file, begin, end)
            expect_bytes("wrong bytes right after the call", begin, got.peeked, wanted)
            expect("wrong end right after the call", begin + len(got.peeked), begin + len(wanted))
        for sighting in sightings:
            self._check_sighting(step, sighting, before, attempted)

    def _attempted(self, step):
        """The bytes that the call is to put into its range."""
        call = step.call
        if call.verb == "copy":
            return self._ext4.content(call.source[0], call.source_at, call.source_at + call.size)
        return data_of(call, step.number) if call.verb == "write" else bytes(call.size)

    def _excuses(self, step, got):
        """The errors that the call may have although ext4 has none."""
        call, errors = step.call, set()
        if call.verb in CHANGES:
            errors |= step.refusals
        fault = "EFAULT" if call.verb == "copy" else "SIGBUS"
        if got.error == fault and ((step.stores and step.refusals) or self._limited(limits.LOAD_WHEN_FULL, step)):
            errors.add(fault)
        if call.bad:
            errors.add("EFAULT")
        if call.signal == "kill":
            errors.add("SIGKILL")
        if "rwf-nowait" in call.flags:
            errors |= {"EAGAIN", "ENOTSUP"}
        if self._limited(limits.UNSUPPORTED_MODES, step):
            errors.add("ENOTSUP")
        return errors

    def _compare(self, step, got):
        call, excuses = step.call.but(signal="", bad=0), self._excuses(step, got)
        is_short = call.verb in ("read", "write") and not got.error and 0 < got.count < call.size
        if step.call.bad and got.count > call.size - step.call.bad:
            raise Mismatch("a count beyond the accessible buffer", str(got.count))
        if got.error in excuses or (is_short and excuses):
            self._counts["refused"] += 1
            wanted = self._repeat_part(step, got)
        else:
            wanted = self._ext4.perform(call, step.number)
            expect_error(got.error, wanted.error)
        what = "size" if call.verb in ("stat", "seek") else "count"
        expect(f"{what} too {'low' if got.count < wanted.count else 'high'}", got.count, wanted.count)
        expect_bytes("wrong bytes", step.range[0], got.data, wanted.data)
        if got.position != wanted.position:
            # On ext4 too, io_uring can leave the position alone with O_DIRECT, or after a transfer that fails in part.
            # In Linux 5.10, it moves the position of a refused append to the end (kiocb_done).
            is_unknown = got.error == "SIGKILL" or (call.via == "uring" and (
                "direct" in step.flags or (is_short and excuses) or (got.error and step.appends)))
            if not (is_unknown or self._limited(limits.APPEND_POSITION, step)
                    or (got.position == step.position and self._limited(limits.URING_POSITION, step))):
                expect("wrong file position", got.position, wanted.position)
            self._agents[call.node].set_position(call.node, call.fd, wanted.position)

    def _repeat_part(self, step, got):
        call = step.call.but(signal="", bad=0)
        attempted = self._attempted(step) if step.may_fail_in_part and call.verb in CHANGES else b""
        if got.count:
            wanted = self._ext4.perform(call.but(size=got.count), step.number)
        else:
            wanted = dataclasses.replace(got, position=step.position)
        if attempted[got.count:]:
            self._adopt(step, step.range[0] + got.count, attempted[got.count:])
        return wanted

    def _adopt(self, step, begin, attempted):
        """Each byte in the failed part of a call is old or new. ext4 gets what the node shows with O_DIRECT."""
        call, end = step.call, begin + len(attempted)
        node = self._agents[call.node]
        size, old_size = node.state(call.file)[0], self._ext4.state(call.file)[0]
        may_grow = call.via not in ("keep-size", "punch", "zero-keep-size")
        if size != old_size and not (may_grow and max(old_size, begin) < size <= end):
            raise Mismatch("a failed call has changed the size", f"from {old_size} to {size}")
        old, found = self._ext4.content(call.file, begin, end), node.content(call.file, begin, end)
        if step.may_leave_gaps:
            old = old.ljust(len(found), b"\0")
        clears = call.verb != "fallocate" or call.via in ("punch", "zero", "zero-keep-size")
        expect_bytes("a failed call has left foreign bytes", begin, found, old, attempted if clears else old)
        self._ext4.patch(call.file, begin, found)

    def _check_sighting(self, step, sighting, before, attempted):
        """A concurrent reader sees each byte, and the size, as before the call or as the call is to leave it."""
        if isinstance(sighting, str):
            raise Mismatch(f"{sighting} for a concurrent reader")
        (begin, end), file = step.window, step.call.file
        sizes = [step.size, self._ext4.state(file)[0], max(step.size, step.range[1])]
        if isinstance(sighting, int):
            if not min(sizes) <= sighting <= max(sizes):
                raise Mismatch("wrong size for a concurrent reader", f"{sighting} is not within {sorted(set(sizes))}")
            return
        offset, length, data = sighting
        if len(data) < length and offset + len(data) < min(sizes):
            raise Mismatch("false end for a concurrent reader", f"{offset + len(data)} instead of {min(sizes)}")
        lead = step.range[0] - begin
        padded = min(end, max(sizes)) - begin if step.may_leave_gaps else 0
        candidates = [before.ljust(padded, b"\0"), self._ext4.content(file, begin, end).ljust(padded, b"\0"),
                      before[:lead].ljust(lead, b"\0") + attempted]
        expect_bytes("wrong bytes for a concurrent reader", offset, data,
                     *(candidate[offset - begin:] for candidate in candidates))

    def _check_holes(self, step, got):
        """Filesystems may differ in what they call data, but a hole has only zeros."""
        expect_error(got.error, "ENXIO")
        offsets, at = got.holes, step.call.at
        in_order = [at, *offsets, step.size] == sorted([at, *offsets, step.size]) and len(offsets) % 2 == 1
        if not (in_order if at < step.size else not offsets):
            raise Mismatch("wrong offsets of holes", f"{offsets} from {at} in {step.size} bytes")
        for begin, end in zip(offsets[::2], [*offsets[1::2], step.size]):
            if self._ext4.has_data(step.call.file, begin, end):
                raise Mismatch("a hole hides data", f"between {begin} and {end}")


def run_script(site, script, counts=None):
    """Returns the first `Failure`, or None."""
    run = Run(site, collections.Counter() if counts is None else counts)
    site.begin(script)
    try:
        for index, call in enumerate(script.calls):
            try:
                run.execute(call, index)
            except Mismatch as mismatch:
                failure = mismatch
            except OSError as error:
                failure = Mismatch(f"a check has failed with '{error.strerror}'")
            else:
                continue
            where = f"in {run.last_change}" if call.verb in CHANGES else f"in {call.title()}"
            if failure.symptom == "wrong bytes":
                where = f"after {run.last_change}"
            return Failure(failure.symptom, str(failure), index, f"{failure.symptom} {where}")
        return None
    finally:
        run.close(lambda *_: True)
        site.end()
