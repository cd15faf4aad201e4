"""Locates the repository, the programs under test and the directories of temporary beds."""

import os
import pathlib

from .commands import run

REPO = pathlib.Path(__file__).resolve().parents[2]


def bin_dir():
    return pathlib.Path(os.environ.get("ETCFS_BIN") or REPO / "build" / "bin")


def release_bin_dir(node):
    """In a mixed cluster, the programs of a release for the nodes b, d and f."""
    directory = os.environ.get("ETCFS_RELEASE_BIN")
    return pathlib.Path(directory) if directory and node in ("b", "d", "f") else None


def is_first_release(node):
    directory = release_bin_dir(node)
    return bool(directory) and "0.1.0" in run([directory / "etcfs", "--version"]).stdout


def beds_root():
    return pathlib.Path(os.environ.get("ETCFS_TEST_DIR") or "/var/tmp")
