"""Keeps the figures, and rewrites the JSON file and the Markdown tables after each one."""

import json
import os
import statistics
import threading
from pathlib import Path
from typing import Any

from rig.host import say

from .systems import EXT4, SHARED, System

TIMES = {
    "recovery": "Node off: a survivor writes and syncs the victim's file",
    "recovery_flock": "The same, if both take `flock`",
    "fence_confirmed": "Node off: the fence agent confirms it",
    "unrelated_overwrite": "Node off: longest overwrite + fsync of an unrelated file",
    "unrelated_create": "Node off: longest create + fsync + unlink in an unrelated directory",
    "stall_join": "Longest write while a node joins",
    "stall_leave": "Longest write while a node leaves",
    "stall_quiet": "Longest write without either",
    "server_restart": "Server off and booted at once: longest write",
    "server_boot": "Of that, until the server runs again",
}


def table(head: list[str], rows: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [head, ["---"] * len(head), *rows]) + "\n"


class Report:
    def __init__(self, directory: Path, facts: dict[str, Any]) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self.figures: dict[str, dict[str, Any]] = {}
        self.setup: dict[str, dict[str, Any]] = {}
        self.document = {**facts, "setup": self.setup, "figures": self.figures}

    def record(self, system: System, name: str, value: float, unit: str) -> None:
        load = round(os.getloadavg()[0], 1)
        with self._lock:
            say(f"{system.name} {name}: {value:.2f} {unit} (host load {load})")
            figure = self.figures.setdefault(name, {"unit": unit, "runs": {}})
            figure["runs"].setdefault(system.name, []).append({"value": round(value, 3), "host_load": load})
            self.save()

    def save(self) -> None:
        (self._directory / "guests.json").write_text(json.dumps(self.document, indent=2) + "\n")
        (self._directory / "guests.md").write_text(self.markdown())

    def markdown(self) -> str:
        names = [system.name for system in SHARED]
        times = [[label, *(self._time(name, system) for system in SHARED), self._load(name)]
                 for name, label in TIMES.items() if name in self.figures]
        speeds = [[f"`{name}`, {figure['unit']}", *(self._speed(name, system) for system in (EXT4, *SHARED)),
                   self._load(name)] for name, figure in self.figures.items() if name not in TIMES]
        setup = [[key.replace("_", " ").capitalize(),
                  *(str(len(self.setup[name][key])) if name in self.setup else "" for name in names)]
                 for key in ("steps_once", "steps_per_node", "daemons_per_node", "daemons_on_server")]
        return (table(["Emulated; seconds, median (range)", *names, "Host load"], times)
                + table(["Emulated; median (speed relative to ext4)", EXT4.name, *names, "Host load"], speeds)
                + table(["Setup", *names], setup))

    def _values(self, name: str, system: System) -> list[float]:
        return [run["value"] for run in self.figures[name]["runs"].get(system.name, [])]

    def _load(self, name: str) -> str:
        loads = [run["host_load"] for runs in self.figures[name]["runs"].values() for run in runs]
        return f"{min(loads)} to {max(loads)}"

    def _time(self, name: str, system: System) -> str:
        if not (values := self._values(name, system)):
            return ""
        spread = f" ({min(values):.2f} to {max(values):.2f})" if len(values) > 1 else ""
        return f"{statistics.median(values):.2f}{spread}"

    def _speed(self, name: str, system: System) -> str:
        if not (values := self._values(name, system)):
            return ""
        value = statistics.median(values)
        text = f"{value:.0f}" if value >= 100 else f"{value:.3g}"
        if system is EXT4 or not (base := self._values(name, EXT4)):
            return text
        ratio = value / statistics.median(base)
        return f"{text} ({1 / ratio if self.figures[name]['unit'] == 's' else ratio:.2f})"
