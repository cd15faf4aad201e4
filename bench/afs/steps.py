"""The timed steps, with OpenAFS's commands and with EtcFS's own volume commands."""

import contextlib
import dataclasses
import json
import pathlib
import time
from collections.abc import Callable, Collection, Iterator

import testbed
import volumes
from afs import dump_format, server, workload
from afs.partitions import WAIT_S, Partition

STEPS = ("mkfs", "restore", "salvage", "fsck", "backup", "remove-backup", "remove")
NATIVE_STEPS = ("clone", "remove-clone")
VOLUME = "v"


@dataclasses.dataclass
class Run:
    """The results on one filesystem."""

    seconds: dict[str, float] = dataclasses.field(default_factory=dict)
    fuse_requests: dict[str, dict[str, int]] = dataclasses.field(default_factory=dict)
    gauges: dict[str, dict[str, float]] = dataclasses.field(default_factory=dict)
    verified: int | None = None  # files and directories that equal the input
    error: str | None = None


@dataclasses.dataclass
class Session:
    bed: testbed.Testbed
    partition: Partition
    files: int
    wanted: Collection[str]  # of STEPS, and "verify"
    run: Run
    on_step: Callable[[str], None]

    @contextlib.contextmanager
    def timed(self, step: str) -> Iterator[None]:
        before = self.partition.requests()
        begin = time.monotonic()
        yield
        self.run.seconds[step] = time.monotonic() - begin
        if requests := self.partition.requests() - before:
            self.run.fuse_requests[step] = dict(requests.most_common())
        if gauges := self.partition.gauges():
            self.run.gauges[step] = gauges
        self.on_step(step)

    def create_filesystem(self) -> None:
        with self.timed("mkfs"):
            self.partition.mkfs()
        self.partition.mount()

    def check_filesystem(self) -> None:
        """Leaves the caches cold."""
        self.partition.unmount()
        with self.timed("fsck"):
            self.partition.fsck()
        self.partition.mount()


def boot(machine: server.Server, partition: pathlib.Path) -> None:
    machine.boot(partition)
    machine.run("ip", "address", "add", f"{machine.address}/32", "dev", "lo")
    machine.start_bosserver()


def confirm_salvage(machine: server.Server) -> None:
    """The salvage server copies its worker's log a moment after the worker has ended."""
    testbed.wait_for("the salvage server to log the volume as salvaged",
                     lambda: f"Salvaged {VOLUME} " in (machine.logs / "SalsrvLog").read_text(), server.START_WAIT_S)


def openafs_steps(session: Session, machine: server.Server, dump: pathlib.Path) -> None:
    def step(name: str, *words: str) -> None:
        if name in session.wanted:
            with session.timed(name):
                machine.admin(*words)

    step("restore", "vos", "restore", machine.name, "a", VOLUME, "-file", f"{server.INPUT}/{dump.name}",
         "-overwrite", "full")
    step("salvage", "bos", "salvage", machine.name, "a", VOLUME, "-forceDAFS")
    if "salvage" in session.wanted:
        confirm_salvage(machine)
    if "fsck" in session.wanted:
        machine.shut_down()
        session.check_filesystem()
        boot(machine, session.partition.path)
        machine.wait_for_file_server()
        machine.wait_for("vos", "unlock", VOLUME)  # succeeds once the database accepts changes
    step("backup", "vos", "backup", VOLUME)
    if "verify" in session.wanted:
        with dump.open("rb") as expected, machine.dump(VOLUME) as actual:
            session.run.verified = dump_format.compare(expected, actual)
    step("remove-backup", "vos", "remove", "-id", f"{VOLUME}.backup")
    step("remove", "vos", "remove", "-id", VOLUME)


def measure_openafs(session: Session) -> None:
    dump = server.input_directory(session.bed) / "volume.dump"
    workload.write_dump(dump, session.files)
    session.create_filesystem()
    (session.partition.path / "AlwaysAttach").touch()
    machine = server.Server(session.bed, server.DATABASE_SERVER, session.bed.dir / "server")
    try:
        boot(machine, session.partition.path)
        machine.create_database_servers()
        machine.create_file_server()
        openafs_steps(session, machine, dump)
        machine.shut_down()
    except (testbed.BedError, dump_format.DumpError) as error:
        raise testbed.BedError(f"{error}\n{machine.log_tails()}") from error
    finally:
        machine.power_off()
    session.partition.unmount()


def measure_native(session: Session) -> None:
    """The archive has the same names and sizes as the dump. A removal counts until all space is back."""
    def etcfsctl(*words: server.Word) -> str:
        return str(testbed.run([testbed.bin_dir() / "etcfsctl", *words], timeout=WAIT_S).stdout)

    def step(name: str, *words: server.Word, part_of: str | None = None) -> None:
        if (part_of or name) in session.wanted:
            with session.timed(name):
                etcfsctl(*words)

    archive, top = session.bed.dir / "volume.tar", session.partition.path
    volumes.write_archive(archive, session.files, workload.MEAN_BYTES)
    session.create_filesystem()
    step("restore", "volume", "restore", top, VOLUME, "--file", archive)
    step("salvage", "fsck", "--volume", top / VOLUME)
    if "fsck" in session.wanted:
        session.check_filesystem()
    step("backup", "snapshot", "create", top / VOLUME, "backup")
    step("clone", "volume", "clone", top / VOLUME / ".snapshots/backup", "clone", part_of="backup")
    if "verify" in session.wanted:
        testbed.run(["tar", "--compare", "--file", archive, "--directory", top / VOLUME], timeout=WAIT_S)
        inodes = json.loads(etcfsctl("volume", "list", top, VOLUME, "--json"))["volumes"][0]["used_inodes"]
        if inodes != 1 + session.files + -(-session.files // workload.FILES_PER_DIRECTORY):
            raise testbed.BedError(f"the volume has {inodes} inodes, which is not the number in the archive")
        session.run.verified = inodes
    step("remove-clone", "volume", "remove", top, "clone", "--yes", "--wait", part_of="remove-backup")
    step("remove-backup", "snapshot", "remove", top / VOLUME, "backup", "--wait")
    step("remove", "volume", "remove", top, VOLUME, "--yes", "--wait")
    session.partition.unmount()
