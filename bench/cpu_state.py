"""Gives all filesystems of a benchmark the same CPU wake-up latency.

A busy EtcFS mount keeps idle CPUs awake, and the other filesystems do not. In a virtual machine, where a wake-up can
take longer than the measured call, that difference alone would decide a comparison.
"""

import argparse
import contextlib
import pathlib
from collections.abc import Iterator

LATENCY_REQUEST = pathlib.Path("/dev/cpu_dma_latency")


def add_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--let-cpus-sleep", action="store_true",
                        help="let idle CPUs sleep; this favours EtcFS, which keeps them awake itself")


@contextlib.contextmanager
def hold(args: argparse.Namespace) -> Iterator[str]:
    """Keeps idle CPUs awake unless the option forbids it, and yields a description for the report."""
    if args.let_cpus_sleep or not LATENCY_REQUEST.exists():
        yield "may sleep"
        return
    with LATENCY_REQUEST.open("r+b", buffering=0) as request:
        request.write(bytes(4))
        yield "kept awake"
