#!/usr/bin/env python3
"""Commands: testbed.py sweep            take down temporary beds whose makers are gone
          testbed.py remount DIR NODE unmount and mount again one node (cold caches)
          testbed.py down DIR         take down the bed in DIR
"""

import sys

from testbed import load, sweep, teardown  # the package beside this file, which Python prefers


def cli(argv):
    if argv == ["sweep"]:
        sweep()
    elif len(argv) == 3 and argv[0] == "remount":
        load(argv[1], "").remount(argv[2])
    elif len(argv) == 2 and argv[0] == "down":
        return 0 if teardown(argv[1]) else 1
    else:
        print(__doc__, file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(cli(sys.argv[1:]))
