"""Makes and appends to synced files on several hosts, and verifies them at the end.

Each host has a process of its own: a child of the suite would inherit open files, and wait for a suspended node
when it closes them.
"""

import errno
import itertools
import os
import random
import subprocess
import sys
import threading
import time

import testbed

RECORDS, LONGEST_RECORD = 5, 20000


def contents(name):
    return random.Random(name).randbytes(RECORDS * LONGEST_RECORD)


def write(directory, prefix):
    """Prints each synced length. An error ends the use of a file. The directory exists only on the filesystem."""
    for serial in itertools.count():
        time.sleep(0.05)
        name = f"{prefix}.{serial}"
        data = contents(name)
        try:
            with open(f"{directory}/{name}", "xb", 0) as file:
                parent = os.open(directory, os.O_RDONLY)
                try:
                    os.fsync(parent)
                finally:
                    os.close(parent)
                length = 0
                for _ in range(RECORDS):
                    length += file.write(data[length:length + random.randrange(1, LONGEST_RECORD)])
                    os.fsync(file.fileno())
                    print(name, length, flush=True)
                    time.sleep(0.05)
        except OSError as error:
            if error.errno == errno.EPIPE:  # the suite has ended
                return


class Writer:
    def __init__(self, hosts, directory):
        self._directory = directory
        self._synced, self._counts = {}, {}
        self._writers = []
        for host in hosts:
            self.add(host)

    def add(self, host):
        """The link follows the host through its reboots."""
        process = subprocess.Popen([sys.executable, __file__, f"{host.link}{self._directory}", str(len(self._writers))],
                                   stdout=subprocess.PIPE, text=True)
        self._counts[host] = 0
        reader = threading.Thread(target=self._read, args=(host, process.stdout), daemon=True)
        reader.start()
        self._writers.append((process, reader))

    def _read(self, host, lines):
        with lines:
            for name, length in map(str.split, lines):
                self._synced[name] = int(length)
                self._counts[host] += 1

    def await_progress(self, *hosts):
        for host in hosts:
            before = self._counts[host]
            testbed.wait_for(f"synced writes on {host.name}", lambda: self._counts[host] > before + 5, 120)

    def stop(self):
        for process, _ in self._writers:
            process.kill()

    def verify(self, *hosts):
        self.await_progress(*hosts)
        self.stop()
        for process, reader in self._writers:
            process.wait(120)
            reader.join()
        for host in hosts:
            wrong = [name for name, length in self._synced.items()
                     if (host / f"{self._directory}/{name}").read_bytes()[:length] != contents(name)[:length]]
            assert not wrong, f"{host.name} lacks synced bytes of {wrong}"


if __name__ == "__main__":
    write(*sys.argv[1:])
