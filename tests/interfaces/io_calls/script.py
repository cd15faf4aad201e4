"""Calls and scripts, and their text form. Any subset of a script's calls is a valid script."""

import dataclasses
import re

PAGE = 4096
REQUEST = 1 << 20  # The kernel splits larger transfers.
CLUSTER = 64 << 10
CLUSTERED = 16 << 20  # Only a larger file has allocation clusters.
MAX_SIZE = 4 * REQUEST
MAX_OFFSET = 64 << 20

NODES = ("a", "b")
PLACES = ("directory", "redirect", "in-place")  # Outside any volume, or in a volume with that overwrite mode.
OPEN_FLAGS = ("append", "direct", "dsync", "sync")
RWF_FLAGS = ("rwf-append", "rwf-noappend", "rwf-dsync", "rwf-sync", "rwf-nowait", "rwf-hipri")
WATCHES = ("stat", "cache", "direct", "tail")
# The ways to make each call. The first is the default.
VERBS = {
    "open": ("plain",),
    "close": ("plain",),
    "exit": ("plain",),  # Closes all descriptors and mappings of the node.
    "setfl": ("plain",),
    "seek": ("set", "end"),
    "stat": ("plain", "path"),
    "holes": ("plain",),
    "read": ("plain", "vector", "aio", "uring", "splice", "sendfile", "map", "private-map"),
    "write": ("plain", "vector", "aio", "uring", "splice", "map"),
    "copy": ("copy-range", "sendfile", "splice", "from-map", "into-map"),
    "truncate": ("plain", "path", "o-trunc"),
    "fallocate": ("allocate", "keep-size", "punch", "zero", "zero-keep-size", "collapse", "insert", "unshare"),
    "flush": ("fsync", "fdatasync", "msync", "munmap", "sync-range", "dontneed", "willneed", "flock"),
    # These change the conditions, and `size` is the room that they leave.
    "refuse": ("quota", "user-quota", "full", "read-only"),
    "allow": ("plain",),
    "snapshot": ("plain",),
}
CHANGES = ("write", "copy", "truncate", "fallocate")
CONDITIONS = ("refuse", "allow", "snapshot")


def any_of(words):
    return f"(?:{'|'.join(words)})"


OFFSET = r"\d+|end([+-]\d+)?"
DESCRIPTOR = rf"[fg]:(r|w|rw)(\+{any_of((*OPEN_FLAGS, 'fresh'))})*"
FORMS = {"fd": DESCRIPTOR, "source": DESCRIPTOR, "at": f"{OFFSET}|pos", "source_at": OFFSET, "limit": OFFSET,
         "flags": rf"(\+?{any_of(('append', 'direct', *RWF_FLAGS))})+", "signal": "handled|kill",
         "watch": f"{any_of(NODES)}:{any_of(WATCHES)}"}


@dataclasses.dataclass(frozen=True)
class Call:
    """An offset is a number, `end` with an optional distance, or `pos` for the file position."""
    node: str
    verb: str
    via: str
    fd: str = "f:rw"     # File and flags. It is opened at its first use and stays open, unless it is `fresh`.
    at: str = "0"
    size: int = 0
    source: str = ""     # The descriptor from which a copy reads.
    source_at: str = "0"
    flags: str = ""      # Those of preadv2 and pwritev2, or of F_SETFL.
    pieces: int = 0      # The length of the vector.
    skew: int = 0        # The buffer's offset in its page.
    zeros: int = 0       # 1: the data is zeros.
    bad: int = 0         # This many bytes at the buffer's end are inaccessible.
    limit: str = ""      # RLIMIT_FSIZE.
    signal: str = ""
    watch: str = ""      # A node and the way in which it reads during the call.
    peek: int = 0        # 1: the caller reads the range through the page cache as soon as the call returns.

    @property
    def file(self):
        return self.fd[0]

    @property
    def uses_path(self):
        return self.via in ("path", "o-trunc")

    def options(self):
        """The fields that differ from their defaults."""
        return {field.name: value for field in OPTIONS if (value := getattr(self, field.name)) != field.default}

    def title(self):
        return self.verb if self.via == "plain" else f"{self.verb}/{self.via}"

    def __str__(self):
        return " ".join([self.node, self.title(), *(f"{name}={value}" for name, value in self.options().items())])

    def but(self, **changes):
        return dataclasses.replace(self, **changes)


OPTIONS = dataclasses.fields(Call)[3:]


@dataclasses.dataclass(frozen=True)
class Script:
    place: str
    busy: bool  # The files are in a directory that both nodes have used before, instead of a new one.
    calls: tuple[Call, ...]

    def __str__(self):
        return "; ".join([self.place + " busy" * self.busy, *map(str, self.calls)])

    def but(self, **changes):
        return dataclasses.replace(self, **changes)


def flags_of(descriptor):
    return descriptor[2:].split("+")


def parse_call(text):
    node, title, *options = text.split()
    verb, _, via = title.partition("/")
    if node not in NODES or verb not in VERBS or (via and via not in VERBS[verb]):
        raise ValueError
    call = Call(node, verb, via or VERBS[verb][0])
    for name, value in (option.split("=") for option in options):
        if name not in [field.name for field in OPTIONS] or not re.fullmatch(FORMS.get(name, r"\d+"), value):
            raise ValueError
        call = call.but(**{name: value if name in FORMS else int(value)})
    if call.size > MAX_SIZE or call.bad > call.size or (verb == "copy") != bool(call.source):
        raise ValueError
    return call


def parse(text):
    """Raises ValueError with the part that is wrong."""
    head, *parts = map(str.strip, text.split(";"))
    place = head.removesuffix(" busy")
    if place not in PLACES:
        raise ValueError(f"a script begins with one of {', '.join(PLACES)}, not with '{head}'")
    calls = []
    for part in parts:
        try:
            calls.append(parse_call(part))
        except ValueError:
            raise ValueError(f"'{part}' is not a valid call") from None
    return Script(place, place != head, tuple(calls))


def parse_file(path):
    return [parse(line) for line in path.read_text().splitlines() if line and not line.startswith("#")]
