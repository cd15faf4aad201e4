"""A workload that keeps files open on a mount while its programs are replaced or removed."""

import concurrent.futures
import os
import threading


def record(number):
    return f"{number:09}\n".encode() * 50


class Writer:
    """Appends to a named and an unlinked file and never syncs. Leaving the `with` block raises any error."""

    def __init__(self, path):
        self._path = path
        self._count = 0
        self._stop, self._wrote = threading.Event(), threading.Event()

    def __enter__(self):
        self._result = concurrent.futures.ThreadPoolExecutor(1).submit(self._write)
        self._wait_for_progress()
        return self

    def __exit__(self, *_):
        try:
            self._wait_for_progress()
        finally:
            self._stop.set()
            self._result.result(60)

    def written(self):
        return b"".join(map(record, range(self._count)))

    def _wait_for_progress(self):
        self._wrote.clear()
        assert self._wrote.wait(60), "the writer makes no progress"

    def _write(self):
        with open(self._path, "wb", 0) as named, open(f"{self._path}.unlinked", "w+b", 0) as unlinked:
            os.unlink(unlinked.name)
            while not self._stop.wait(0.01):
                for file in (named, unlinked):
                    file.write(record(self._count))
                self._count += 1
                self._wrote.set()
            unlinked.seek(0)
            assert unlinked.readall() == self.written(), "the unlinked file lost data"
