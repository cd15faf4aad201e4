"""What applications do in the scenarios, each with its check."""

import errno
import fcntl
import json
import os
import random
from typing import Any, Callable

from rig.node import NODES
from rig.pods import Pod
from rig.support import Failure, expect

from . import in_pod


def pod_on_each_node(claims: dict[str, str]) -> list[Pod]:
    return [Pod.create(f"on-{node.name}", node, claims) for node in NODES]


def expect_content(pod: Pod, path: str, wanted: bytes) -> None:
    actual = pod.call(in_pod.read, path)
    if actual != wanted:
        offset = len(os.path.commonprefix([actual, wanted]))
        raise Failure(f"{pod.name}: {path} differs at offset {offset}; it has {len(actual)} of {len(wanted)} bytes")


def expect_errno(number: int, what: str, call: Callable[..., object], *arguments: object) -> None:
    try:
        call(*arguments)
    except OSError as error:
        expect(errno.errorcode[error.errno], errno.errorcode[number], what)
    else:
        raise Failure(f"{what} has succeeded")


class OpenFile:
    """A file that one process keeps open, and a copy of the bytes that it must have."""

    def __init__(self, pod: Pod, path: str, content: bytes = b"") -> None:
        self._path = path
        self._process = pod.process()
        self._fd = self._process(os.open, path, os.O_RDWR | os.O_CREAT)
        self.pid: int = self._process(os.getpid)
        self.content = content

    def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        return self._process(function, self._fd, *arguments)

    def start_write(self) -> int:
        """Overwrites or extends the file at a random, unaligned offset, without fsync."""
        offset, data = random.randint(0, len(self.content)), random.randbytes(random.randint(1, 200_000))
        self.content = self.content[:offset] + data + self.content[offset + len(data):]
        self._process.start(os.pwrite, self._fd, data, offset)
        return len(data)

    def finish_write(self, length: int) -> None:
        expect(self._process.result(), length, f"bytes written to {self._path}")

    def write(self) -> None:
        self.finish_write(self.start_write())

    def check(self, reader: Pod) -> None:
        expect_content(reader, self._path, self.content)

    def check_locked(self, rival: Pod, lock: Callable[..., object], *byte_range: int) -> None:
        with rival.process() as process:
            expect_errno(errno.EAGAIN, f"a second {lock.__name__} on {self._path}", process, lock,
                         process(os.open, self._path, os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB, *byte_range)


class SharedLog:
    """Pods append to one file under a lock, each `limit` times or until `stop`."""

    STOP_FILE = "/dev/shm/stop"

    def __init__(self, pods: list[Pod], lock: Callable[..., object], limit: int = 10**9) -> None:
        self._path = f"/data/log-{lock.__name__}"
        self._writers = {pod: pod.process() for pod in pods}
        for pod, process in self._writers.items():
            process.start(in_pod.append_records, self._path, pod.name, lock, self.STOP_FILE, limit)

    def stop(self) -> None:
        for pod in self._writers:
            pod.call(in_pod.write, self.STOP_FILE, b"")

    def check(self) -> int:
        counts = {pod.name: process.result() for pod, process in self._writers.items()}
        expect(min(counts.values()) > 0, True, "every pod has appended")
        wanted = [f"{name} {number}\n".encode() for name in sorted(counts) for number in range(counts[name])]
        for pod in self._writers:
            lines = pod.call(in_pod.read, self._path).splitlines(keepends=True)
            expect(sorted(lines, key=lambda line: line.partition(b" ")[0]), wanted, f"{self._path} in {pod.name}")
        return len(wanted)


class Fio:
    """fio keeps two files open, one with O_DIRECT, and verifies its random writes as it goes."""

    def __init__(self, pod: Pod) -> None:
        self._common = "fio --thread --directory=/data --size=4M --bs=16k --verify=crc32c --verify_fatal=1"
        self._jobs = f"--name={pod.name}-buffered --fsync=100 --name={pod.name}-direct --direct=1 --ioengine=libaio"
        pod.run(f"{self._common} --rw=write {self._jobs}")
        self._process = pod.process()
        self._process(in_pod.start_child, f"""{self._common} --output-format=json --rw=randwrite --verify_backlog=64
            --time_based --runtime=1h --rate_iops=100 {self._jobs} --iodepth=4""".split())

    def finish(self, reader: Pod) -> int:
        """Returns the number of verified blocks."""
        running, output = self._process(in_pod.interrupt_child)
        messages, _, report = output.partition("{")
        expect((running, messages.strip()), (True, "fio: terminating on signal 2"), "the end of fio")
        jobs = json.loads("{" + report)["jobs"]
        expect([(job["error"], job["read"]["total_ios"] > 0) for job in jobs], [(0, True)] * 2, "fio's errors, reads")
        reader.run(f"{self._common} --rw=read {self._jobs}")
        return sum(job["read"]["total_ios"] for job in jobs)
