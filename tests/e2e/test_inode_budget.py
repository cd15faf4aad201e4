#!/usr/bin/env python3
"""The kernel keeps no more inodes than --cached-inodes allows.

The kernel counts the inodes of all FUSE mounts together, so no other test may run beside this one.
"""

import os
import pathlib
import re
import sys

import testbed
from testbed.workers import rounds, together


def kernel_inodes():
    """Inodes of FUSE filesystems in this kernel's memory."""
    for line in pathlib.Path("/proc/slabinfo").read_text().splitlines():
        if line.startswith("fuse_inode "):
            return int(line.split()[1])
    return 0


def resident_kib(pid):
    return int(re.search(r"VmRSS:\s+(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text()).group(1))


@testbed.etcfs_only
class Budget(testbed.Case):
    """A tree that is larger than what a node may remember, walked on both nodes."""

    nodes = ("a", "b")
    budget = rounds(1500)
    mount_args = ("--cached-inodes", str(budget))
    directories, files = 60, rounds(200)

    def walk(self, top):
        dirs = files = size = 0
        for where, below, names in os.walk(top):
            dirs += len(below)
            for name in names:
                st = os.lstat(os.path.join(where, name))
                files += 1
                size += st.st_size
        return dirs, files, size

    def fill(self, top, half):
        for i in range(half, self.directories, 2):
            d = top / f"dir{i}"
            d.mkdir()
            for k in range(self.files):
                with open(d / f"file{k}", "wb") as f:
                    if k % 50 == 0:
                        f.write(b"x" * (k + 1))

    def test_walked_on_both_nodes(self):
        before = kernel_inodes()
        (self.a / "tree").mkdir()
        together(("a", self.fill, self.a / "tree", 0), ("b", self.fill, self.b / "tree", 1))
        whole = (self.directories, self.directories * self.files,
                 self.directories * sum(k + 1 for k in range(0, self.files, 50)))
        self.assertGreater(whole[1], 6 * self.budget)
        for _ in range(2):
            for top in (self.a, self.b):
                self.assertEqual(whole, self.walk(top / "tree"))
        most = before + 2 * self.budget * 5 // 4
        testbed.poll(lambda: kernel_inodes() <= most, 20, 0.1)  # nothing says when the kernel has forgotten
        print(f"{whole[1]} files, budget {self.budget}: {kernel_inodes() - before} inodes in the kernel, "
              + ", ".join(f"{resident_kib(self.bed.serving(n)) >> 10} MiB in {n}" for n in self.nodes),
              file=sys.stderr, flush=True)
        self.assertLessEqual(kernel_inodes(), most)


if __name__ == "__main__":
    testbed.main()
