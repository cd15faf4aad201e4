"""Standard programs on a tree of small files, on one node."""

import os
import shutil

from fsbench.archive import cached_archive
from fsbench.context import Context, Skip
from fsbench.files import read_file

GIT_ENVIRONMENT = {
    "GIT_AUTHOR_NAME": "b", "GIT_AUTHOR_EMAIL": "b@x", "GIT_COMMITTER_NAME": "b", "GIT_COMMITTER_EMAIL": "b@x",
    "GIT_CONFIG_NOSYSTEM": "1", "HOME": "/nonexistent", "GIT_CONFIG_COUNT": "2",
    "GIT_CONFIG_KEY_0": "gc.auto", "GIT_CONFIG_VALUE_0": "0",
    "GIT_CONFIG_KEY_1": "safe.directory", "GIT_CONFIG_VALUE_1": "*",
}


def untar(c: Context) -> None:
    """Unpack 20,000 small files in 2,000 directories, without and with syncfs."""
    archive = c.tree_archive()
    read_file(archive)  # warms the archive
    directory = c.fresh("tree")
    unpacking = c.command(["tar", "-xf", archive, "-C", directory])
    syncing = c.command(["sync", "-f", directory])
    c.unpacked_tree = directory
    c.put("untar", unpacking, "s")
    c.put("untar_sync", unpacking + syncing, "s")


def du_tree(c: Context) -> None:
    """du -s of the tree, cold and warm."""
    directory = c.tree()
    c.cold()
    for name in ("du_cold", "du_warm"):
        c.put(name, c.command(["du", "-s", directory]), "s")


def find_tree(c: Context) -> None:
    """find by name, which needs no stat of files, cold."""
    directory = c.tree()
    c.cold()
    c.put("find_cold", c.command(["find", directory, "-name", "no-such-name"]), "s")


def grep_tree(c: Context) -> None:
    """grep -r of the tree, cold and warm."""
    directory = c.tree()
    c.cold()
    for name in ("grep_cold", "grep_warm"):
        c.put(name, c.command(["grep", "-rF", "no such Text 0123", directory], ok=(0, 1)), "s")


def rm_tree(c: Context) -> None:
    """rm -rf of the tree."""
    directory = c.tree()
    c.unpacked_tree = None
    c.put("rm_rf", c.command(["rm", "-rf", directory]), "s")


def git_tree(c: Context) -> None:
    """git add and commit of 5,000 files, status warm and cold, and clone."""
    if not shutil.which("git"):
        raise Skip("git not installed")
    directory = c.fresh("git")
    c.command(["tar", "-xf", cached_archive(c.count(5000, 20), c.count(500, 2)), "-C", directory])
    environment = {**os.environ, **GIT_ENVIRONMENT}

    def git(*arguments: str) -> float:
        return c.command(["git", "-C", directory, *arguments], env=environment)
    c.put("git_add", git("init", "-q", "-b", "main") + git("add", "-A"), "s")
    c.put("git_commit", git("commit", "-q", "-m", "x"), "s")
    git("status", "-s")
    c.put("git_status_warm", git("status", "-s"), "s")
    c.cold()
    c.put("git_status_cold", git("status", "-s"), "s")
    c.put("git_clone", git("clone", "-q", "--no-hardlinks", directory, directory + "-clone"), "s")
    c.wipe(directory + "-clone")
    c.wipe(directory)


WORKLOADS = [untar, du_tree, find_tree, grep_tree, rm_tree, git_tree]
