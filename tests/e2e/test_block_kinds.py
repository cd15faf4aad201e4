#!/usr/bin/env python3
"""Damages each kind of block on the device in turn, and checks that only its own data is lost."""

import collections
import os

import testbed
from test_checksums import BLOCK, DAMAGED, Damage
from test_dump import MIB, overwrite


class BlockKinds(Damage):
    device_size = "72M"  # a bed of its own, on which no other test has left blocks

    def fill(self):
        """Returns the data of each path from the root."""
        files = {name: self.put(name, size) for name, size in (("small", 2 * BLOCK), ("large", MIB), ("other", MIB))}
        self.ctl("snapshot", "create", self.volume, "s")
        paths = {f"{top}/{name}": data for top in ("v", "v/.snapshots/s") for name, data in files.items()}
        overwrite(self.volume / "small", 0, new := os.urandom(BLOCK))
        paths["v/small"] = new + files["small"][BLOCK:]
        self.replicate(self.volume, self.a / "copy")
        paths |= {f"copy/{name}": paths[f"v/{name}"] for name in files}
        backup = self.report("backup", self.a, self.scratch("backup"))["snapshot"]
        self.addCleanup(self.ctl, "snapshot", "remove", self.a, "--id",
                        str(self.report("snapshot", "list", self.a)["snapshots"][-1]["id"]))
        return paths | {f".etcfs-backups/{backup}/v/small": paths["v/small"]}

    def losses(self, place, paths):
        """A new mount has nothing in its caches."""
        self.bed.umount("b")
        self.flip_block(place, range(BLOCK))
        try:
            self.bed.mount("b")
            return {path: bad for path, data in paths.items()
                    if (bad := self.bad_blocks(self.b / path, data, os.O_DIRECT))}
        finally:
            self.flip_block(place, range(BLOCK))

    def test_only_its_own_data_is_lost(self):
        paths = self.fill()
        self.expect_error("b", DAMAGED)
        users = collections.defaultdict(dict)
        for path, data in paths.items():
            for at in range(0, len(data), BLOCK):
                users[data[at:at + BLOCK]][path] = [at // BLOCK]
        with open(self.bed.device, "rb") as device:
            os.posix_fadvise(device.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            used = {place: block for place, block in enumerate(iter(lambda: device.read(BLOCK), b"")) if any(block)}

        for path, block in (("v/small", 0), ("v/small", 1), ("v/.snapshots/s/small", 0), ("v/large", 100)):
            content = paths[path][block * BLOCK:(block + 1) * BLOCK]
            lost = [self.losses(place, paths) for place, found in used.items() if found == content]
            sides = [{user: at for user, at in users[content].items() if user.startswith("copy/") == in_copy}
                     for in_copy in (False, True)]
            self.assertCountEqual([side for side in sides if side], lost, (path, block))

        # The rest are manifests, the backup's token, sum blocks and freed blocks. Block 0 has no file's data.
        lost = [self.losses(place, paths) for place, block in used.items() if place != 0 and block not in users]
        self.assertGreaterEqual(lost.count({}), 9, "both copies of four manifests, and a token")
        whole = list(range(MIB // BLOCK))
        for name in ("large", "other"):
            lost.remove({f"{top}/{name}": whole for top in ("v", "v/.snapshots/s")})
        (of_copy,) = (found for found in lost if found)  # a transfer's other files have their sums in their records
        self.assertIn(list(of_copy), [[path] for path in paths if path.startswith("copy/")])


if __name__ == "__main__":
    testbed.main()
