#!/usr/bin/env python3
"""Scrapes one node's /metrics until its supervisor exits, and prints a line for each missing or malformed reply.

    scraper.py SUPERVISOR_PID HOST PORT

Tests kill and stop serving processes, so a scrape may fail if the process was starting, stopped or exiting. The
scraper is a process because the tests fork, and hold Python's interpreter lock during page faults on a mount.
"""

import http.client
import itertools
import re
import sys
import threading
import time
from pathlib import Path

TIMEOUT_S = 15.0  # for a reply, and for a process to start listening or to exit
PAUSES_S = (0.2, 1.3)  # the longer pause lets the values expire that a node caches for a second
POLL_S = 0.1

LABEL = r'[a-zA-Z_]\w*="(?:[^"\\\n]|\\["\\n])*"'
SAMPLE = re.compile(rf"(([a-zA-Z_]\w*)(?:\{{{LABEL}(?:,{LABEL})*\}})?) -?\d+(?:\.\d+)?(?:e[-+]?\d+)?")


class Malformed(Exception):
    pass


def validate(text: str) -> None:
    """Raises Malformed unless the text is a complete page in Prometheus's text format, with finite values."""
    if not text.endswith("\n") or "\netcfs_suspended{" not in text:
        raise Malformed(f"incomplete page, ending in {text[-80:]!r}")
    names: list[str] = []
    series = set()
    for line in text.splitlines():
        if declared := re.fullmatch(r"# TYPE (\w+) (counter|gauge|histogram)", line):
            suffixes = ("_bucket", "_sum", "_count") if declared[2] == "histogram" else ("",)
            names = [declared[1] + suffix for suffix in suffixes]
        elif not line.startswith("# HELP "):
            sample = SAMPLE.fullmatch(line)
            if not sample or sample[2] not in names or sample[1] in series:
                raise Malformed(f"invalid, undeclared or repeated sample: {line!r}")
            series.add(sample[1])


def scrape(host: str, port: int) -> Exception | None:
    """Returns the reason if there is no valid reply."""
    connection = http.client.HTTPConnection(host, port, timeout=TIMEOUT_S)
    try:
        connection.request("GET", "/metrics")
        reply = connection.getresponse()
        if reply.getheader("Content-Length") is None:  # http.client accepts truncated headers
            raise http.client.IncompleteRead(b"")
        if reply.status != 200:
            raise Malformed(f"HTTP status {reply.status}")
        validate(reply.read().decode(errors="replace"))
        return None
    except (OSError, http.client.HTTPException, Malformed) as error:
        return error
    finally:
        connection.close()


def state(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return "X"


def alive(pid: int) -> bool:
    return state(pid) not in "ZX"


class Process:
    """Records in the background when a process was last seen stopped, and whether it has exited."""

    def __init__(self, pid: int) -> None:
        self.stopped_at = 0.0
        self.exited = threading.Event()
        threading.Thread(target=self._watch, args=(pid,), daemon=True).start()

    def _watch(self, pid: int) -> None:
        while (letter := state(pid)) not in "ZX":
            if letter in "Tt":
                self.stopped_at = time.monotonic()
            time.sleep(POLL_S)
        self.exited.set()


def scrape_until_exit(pid: int, host: str, port: int) -> Exception | None:
    """Returns the first failure that the state of the serving process does not explain."""
    process = Process(pid)
    started, has_replied = time.monotonic(), False
    pauses = itertools.cycle(PAUSES_S)
    while not process.exited.wait(next(pauses)):
        begin = time.monotonic()
        error = scrape(host, port)
        if error is None:
            has_replied = True
        elif isinstance(error, Malformed):
            return error
        elif process.stopped_at >= begin:
            continue
        elif isinstance(error, TimeoutError):
            return error
        elif has_replied or begin > max(started, process.stopped_at) + TIMEOUT_S:
            if not process.exited.wait(TIMEOUT_S) and process.stopped_at < begin:
                return error
    return None


def main(supervisor: int, host: str, port: int) -> None:
    while alive(supervisor):
        try:
            children = Path(f"/proc/{supervisor}/task/{supervisor}/children").read_text().split()
        except OSError:
            return
        serving = next(filter(alive, map(int, children)), None)
        if serving and (error := scrape_until_exit(serving, host, port)):
            print(f"{time.strftime('%T')} scraping process {serving} failed: {error!r}", flush=True)
        time.sleep(POLL_S)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
