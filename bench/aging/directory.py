"""One directory with very many files, whose records are generated."""
import os

import synthetic
import testbed

from .cluster import KIB, TIB, Cluster


def run(cluster: Cluster, entries: int) -> None:
    tree = synthetic.Tree(entries, per_directory=entries)
    cluster.bed.etcd_args = synthetic.FILL_ARGS
    cluster.create(TIB)
    synthetic.fill(cluster.bed, tree)
    here, there = (cluster.mount(node) / tree.directory_path(0) for node in "ab")
    with cluster.measured("20 creates", "b", kib=10 * KIB):
        for number in range(20):
            (there / f"new-{number}").touch()
    with cluster.measured("first entry", "a", kib=10 * KIB), os.scandir(here) as listing:
        next(listing)
    with cluster.measured("listing", "a"):
        names = os.listdir(here)
    if not len(set(names)) == len(names) == entries + 20:
        raise testbed.BedError(f"the listing has {len(names)} names, of which {len(set(names))} are different")
    with cluster.measured("create on the other node", "b", kib=10 * KIB):
        (there / "last").touch()
    cluster.note_daemon("a", "listing node")
