"""QEMU's block layer with Proxmox's options for a disk, which writes, discards and verifies as a guest would."""

import random
import subprocess

from testbed.workers import repeating

UNIT = 64 << 10  # less than an allocation cluster
PROMPT = b"qemu-io> "


class Guest(subprocess.Popen):
    """`contents` has a set for each unit of the disk, with the bytes that it may be filled with. It is replaced, never
    changed, so a caller can keep it as the state of that moment."""

    def __init__(self, image, mib, contents=None, read_only=False):
        options = f"driver=raw,file.driver=file,file.filename={image},file.aio=io_uring,file.detect-zeroes=unmap"
        super().__init__(["qemu-io", "--cache=none", "--discard=unmap", *["--read-only"] * read_only, "--image-opts",
                          options + ",file.discard=unmap"],
                         stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0)
        self.contents = contents or (frozenset([0]),) * ((mib << 20) // UNIT)
        self._history = [self.contents]
        self._reply()

    def _reply(self):
        text = b""
        while not text.endswith(PROMPT):
            if not (more := self.stdout.read(4096)):
                raise EOFError(f"qemu-io has ended: {text}")
            text += more
        return text.removesuffix(PROMPT).decode()

    def attempt(self, line):
        """Returns the output, which with -q only a failure has."""
        self.stdin.write(f"{line}\n".encode())
        return self._reply().strip()

    def command(self, line):
        if output := self.attempt(line):
            raise AssertionError(f"{line}: {output}")

    def _set(self, unit, values):
        self.contents = (*self.contents[:unit], frozenset(values), *self.contents[unit + 1:])
        self._history.append(self.contents)

    def write(self, count):
        """A change counts as acknowledged once its flush has returned."""
        for _ in range(count):
            unit, value = random.randrange(len(self.contents)), random.choice((0, *range(1, 256, 32)))
            self._set(unit, self.contents[unit] | {value})
            self.command(f"write -q {f'-P {value}' if value else '-z -u'} {unit * UNIT} {UNIT}")
            self.command("flush")
            self._set(unit, {value})

    def possible_since(self, contents):
        """What a snapshot may hold that was made between that state and now."""
        states = self._history[next(i for i, state in enumerate(self._history) if state is contents):]
        return tuple(frozenset().union(*values) for values in zip(*states))

    def verify(self):
        """An interrupted write may have reached only some blocks."""
        def holds(values, offset, length):
            return any(not self.attempt(f"read -q -P {value} {offset} {length}") for value in values)

        for unit, values in enumerate(self.contents):
            start = unit * UNIT
            if not holds(values, start, UNIT) and not all(holds(values, at, 4096)
                                                          for at in range(start, start + UNIT, 4096)):
                raise AssertionError(f"{self.args[-1]}: the data at {start} is none of {set(values)}")

    def busy(self, may_die=False):
        """Writes in the background during a `with` block."""
        self.write(5)
        return repeating(lambda: self.write(1), 0.02, (AssertionError, EOFError, BrokenPipeError) if may_die else ())
