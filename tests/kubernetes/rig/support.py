"""Commands, waiting and checks."""

import time

from vm.rig.host import TOP, Failure, run, spawn, wait_for
from vm.rig.process import AGENT_PORT, Process

__all__ = ["AGENT_PORT", "TOP", "Failure", "Process", "expect", "run", "say", "spawn", "wait_for"]


def say(text: str) -> None:
    print(f"[kubernetes {time.strftime('%T', time.gmtime())}] {text}", flush=True)


def expect(actual: object, wanted: object, what: str) -> None:
    if actual != wanted:
        raise Failure(f"{what}: got {actual!r:.1000}, expected {wanted!r:.200}")
