"""Functions that the rig runs in a guest through `Process`."""

import fcntl
import time

RNDRESEEDCRNG = 0x5207


def write_file(path: str, data: bytes) -> None:
    with open(path, "wb") as file:
        file.write(data)


def read_file(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def renew_clock_and_entropy(now: float, seed: bytes) -> None:
    time.clock_settime(time.CLOCK_REALTIME, now)
    with open("/dev/urandom", "wb", buffering=0) as pool:
        pool.write(seed)
        fcntl.ioctl(pool, RNDRESEEDCRNG)
