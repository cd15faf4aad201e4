"""A benchmark for any mounted filesystem. `python3 bench/fsbench --help` describes its commands."""

VERSION = 1  # of the workloads and the result format
