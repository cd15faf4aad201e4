"""Drives guest_writer.c on one disk of the guest, and knows what each block of that disk must contain."""

import dataclasses
import itertools
import random
import socket
import struct
import threading
import time
from typing import Callable, Iterator

from rig.host import Failure, wait_for

READ, WRITE, DISCARD = range(3)
BLOCK = 4096
MOST_BLOCKS = 256  # of one read or write
CLUSTER_BLOCKS = 16  # qcow2 ignores a smaller discard
LOAD_BLOCKS = 2048  # The load uses the start of the disk.
PAUSE_SECONDS = 0.04
COMMAND = struct.Struct("<6I")
REPLY = struct.Struct(f"<{3 + MOST_BLOCKS}I")


class Booted(Exception):
    """A new guest has reported."""


class Stopped(Exception):
    pass


@dataclasses.dataclass(frozen=True)
class Change:
    blocks: range
    tag: int  # 0: discarded

    def apply(self, tags: list[int]) -> None:
        tags[self.blocks.start:self.blocks.stop] = [self.tag] * len(self.blocks)


def pieces(blocks: range) -> Iterator[range]:
    return (blocks[start:start + MOST_BLOCKS] for start in range(0, len(blocks), MOST_BLOCKS))


def content(tag: int, block: int) -> bytes:
    return struct.pack("<II", block if tag else 0, tag) * (BLOCK // 8)


class GuestDisk:
    """A thread keeps the guest writing, discarding and reading. Hold `turn` to pause it and send other commands."""

    def __init__(self, name: str, size: int, address: str) -> None:
        self.name = name
        self.turn = threading.Lock()
        self.boots = 0  # after which the guest has verified and overwritten the blocks of the load
        self.history: list[Change] = []  # acknowledged
        self.longest_write = 0.0  # The caller resets it.
        self._tags = [0] * (size // BLOCK)
        self._pending: Change | None = None
        self._new_tags = itertools.count(1)
        self._boot = self._number = 0
        self._guest: tuple[str, int] | None = None
        self._unanswered: set[tuple[int, int]] = set()  # the last command of each earlier boot
        self._error: Exception | None = None
        self._stopping = threading.Event()
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((address, 0))
        self._socket.settimeout(0.2)
        self.port = self._socket.getsockname()[1]
        self._thread = threading.Thread(target=self._load, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()
        self._socket.close()

    def wait(self, what: str, done: Callable[[], bool]) -> None:
        wait_for(f"{what} on {self.name}", lambda: self._error or done(), 180, 0.02)
        if self._error:
            raise self._error

    def wait_for_changes(self, count: int) -> None:
        goal = len(self.history) + count
        self.wait(f"{count} more changes", lambda: len(self.history) >= goal)

    def write(self, blocks: range) -> None:
        for piece in pieces(blocks):
            start = time.monotonic()
            self._change(WRITE, Change(piece, next(self._new_tags)))
            self.longest_write = max(self.longest_write, time.monotonic() - start)

    def discard(self, blocks: range) -> None:
        self._change(DISCARD, Change(blocks, 0))

    def verify(self, blocks: range = range(LOAD_BLOCKS)) -> None:
        """Each block has its last acknowledged content, or that of a change which a failover has interrupted."""
        for piece in pieces(blocks):
            for block, tag in zip(piece, self._call(READ, piece)):
                interrupted = self._pending and block in self._pending.blocks and tag == self._pending.tag
                if tag != self._tags[block] and not interrupted:
                    raise Failure(f"block {block} of {self.name} has tag {tag} instead of {self._tags[block]}")

    def check_copy(self, image: bytes, earliest: int, latest: int) -> None:
        """The raw image is the disk after `earliest` to `latest` changes, with any blocks of the next change."""
        self.wait("the change after a copy", lambda: len(self.history) > latest)
        if len(image) != len(self._tags) * BLOCK:
            raise Failure(f"the copy of {self.name} has {len(image)} bytes")
        found = [struct.unpack_from("<I", image, start + 4)[0] for start in range(0, len(image), BLOCK)]
        if image != b"".join(content(tag, block) for block, tag in enumerate(found)):
            raise Failure(f"the copy of {self.name} has a block that the guest never wrote")
        tags = [0] * len(found)
        for count, change in enumerate(self.history[:latest + 1]):
            if count >= earliest and all(tag == tags[block] or (block in change.blocks and tag == change.tag)
                                         for block, tag in enumerate(found)):
                return
            change.apply(tags)
        raise Failure(f"the copy of {self.name} matches no state between changes {earliest} and {latest}")

    def _load(self) -> None:
        choices = random.Random(self.name)
        try:
            while not self._stopping.wait(PAUSE_SECONDS):
                with self.turn:
                    try:
                        self._step(choices)
                    except Booted:
                        self._take_over()
        except Stopped:
            pass
        except Exception as error:
            self._error = error

    def _step(self, choices: random.Random) -> None:
        first, other = (choices.randrange(0, LOAD_BLOCKS, CLUSTER_BLOCKS) for _ in range(2))
        cluster = range(first, first + CLUSTER_BLOCKS)
        self.verify(range(other, other + CLUSTER_BLOCKS))
        if choices.random() < 0.1:  # so that the images keep allocating
            self.discard(cluster)
        else:
            self.write(cluster[choices.randrange(CLUSTER_BLOCKS):][:choices.choice((1, 1, 4, 16))])

    def _take_over(self) -> None:
        """Overwrites everything, so that any late write of the previous guest shows."""
        self._unanswered.add((self._boot, self._number))
        self._boot, self._number = self._boot + 1, 0
        self.verify()
        self.write(range(LOAD_BLOCKS))
        self.boots += 1

    def _change(self, operation: int, change: Change) -> None:
        self._pending = change
        self._call(operation, change.blocks, change.tag)
        change.apply(self._tags)
        self._pending = None
        self.history.append(change)

    def _call(self, operation: int, blocks: range, tag: int = 0) -> list[int]:
        self._number += 1
        command = COMMAND.pack(self._boot, self._number, operation, blocks.start, len(blocks), tag)
        if self._guest:
            self._socket.sendto(command, self._guest)
        deadline = time.monotonic() + 180
        while time.monotonic() < deadline:
            if self._stopping.is_set():
                raise Stopped
            try:
                reply, sender = self._socket.recvfrom(REPLY.size)
            except TimeoutError:
                continue
            boot, number, error, *tags = REPLY.unpack(reply)
            if boot == 0 and (self._boot == 0 or self._number > 1):
                self._guest = sender
                raise Booted
            if (boot, number) in self._unanswered:
                raise Failure(f"a replaced guest has completed a command on {self.name}, with error {error}")
            if error:
                raise Failure(f"the guest got error {error} from {self.name}")
            if boot in (0, self._boot):
                self._guest = sender  # A migration changes it.
                if number == self._number:
                    return tags
                self._socket.sendto(command, sender)
        raise Failure(f"the guest does not answer for {self.name}")
