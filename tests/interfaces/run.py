#!/usr/bin/env python3
"""Runs random scripts of I/O calls on two mounts and on ext4, and shrinks each kind of failure. Needs root.

The exit status is 1 if a script has failed, and 2 if the test itself has.
"""

import argparse
import functools
import itertools
import math
import pathlib
import random
import sys
import textwrap
import threading

import testbed
from io_calls import script
from io_calls.agent import Agent
from io_calls.draw import FEATURES, draw
from io_calls.runner import run_script
from io_calls.search import search
from io_calls.site import Site

HANG_S = 120  # No script takes so long.
say = functools.partial(print, flush=True)


def feature_set(text):
    if unknown := set(text.split(",")) - set(FEATURES):
        raise argparse.ArgumentTypeError(f"no feature '{min(unknown)}'; --help lists them")
    return set(text.split(","))


def scripts_to_replay(text):
    try:
        scripts = script.parse_file(pathlib.Path(text[1:])) if text.startswith("@") else []
        return scripts or [script.parse("" if text.startswith("@") else text)]
    except (OSError, ValueError) as error:
        raise argparse.ArgumentTypeError(error) from None


def parse_arguments():
    parser = argparse.ArgumentParser(prog="./dev suite interfaces", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter,
                                     epilog=textwrap.fill(f"features: {', '.join(FEATURES)}", break_on_hyphens=False))
    add = parser.add_argument
    add("seconds", nargs="?", type=float, metavar="SECONDS", help="how long to draw scripts (default: 60)")
    add("--seed", type=int, default=random.SystemRandom().randrange(2**32), help="default: a new one")
    add("--scripts", type=int, metavar="N", help="run this many scripts, however long they take")
    add("--only", type=feature_set, metavar="FEATURE,...", help="draw these in each script, and else only basic calls")
    add("--without", type=feature_set, default=set(), metavar="FEATURE,...", help="never draw these")
    add("--shrink", type=float, default=20, metavar="SECONDS", help="the time for each kind of failure (default: 20)")
    add("--replay", type=scripts_to_replay, metavar="SCRIPT|@FILE",
        help="run this script, or those of the file in turn, instead of drawn ones (default: 20 times each)")
    add("--options", metavar="OPTION,...", help="mount options of both nodes")
    arguments = parser.parse_args()
    if arguments.shrink < 0 or any(n is not None and not n > 0 for n in (arguments.seconds, arguments.scripts)):
        parser.error("SECONDS and --scripts must be above 0, and --shrink must not be negative")
    if arguments.replay and not (arguments.scripts or arguments.seconds):
        arguments.scripts = 20 * len(arguments.replay)
    arguments.seconds = arguments.seconds or (math.inf if arguments.scripts else 60)
    return arguments


def make_site(bed, options):
    bed.start_etcd()
    bed.make_device("512M")
    bed.mkfs()
    roots = {node: str(bed.mount(node, *(["-o", options] if options else []))) for node in script.NODES}
    roots["ext4"] = str(bed.mountpoint("ext4"))
    bed.mountpoint("ext4").mkdir()
    device = bed.make_device("512M", "ext4.img")
    testbed.run(["mkfs.ext4", "-q", "-b", script.PAGE, "-O", "^has_journal", device])
    testbed.run(["mount", device, roots["ext4"]])
    return Site({name: Agent(is_reference=name == "ext4") for name in roots}, roots,
                str(testbed.bin_dir() / "etcfsctl"))


def run_guarded(bed, site, calls, counts=None):
    """Aborts the mounts if the script hangs, because a process that waits for a daemon cannot be killed."""
    def abort():
        say(f"FAILED: no end after {HANG_S} s, at '{site.current_call}' in this script: {calls}")
        testbed.cleanup.diagnose(bed.dir)
        for _, connection, kind in testbed.mounts_under(bed.dir):
            if kind.startswith("fuse"):
                testbed.abort_connection(connection)

    timer = threading.Timer(HANG_S, abort)
    timer.start()
    try:
        return run_script(site, calls, counts)
    except (OSError, testbed.BedError):
        say(f"in this script: {calls}")
        raise
    finally:
        timer.cancel()


def scripts_for(arguments, site):
    if missing := site.missing_features():
        say(f"this kernel lacks {', '.join(sorted(missing))}; no script that runs has them")
    if arguments.replay:
        if not (runnable := [each for each in arguments.replay if not any(word in str(each) for word in missing)]):
            raise testbed.BedError("this kernel cannot replay that")
        return itertools.cycle(runnable)
    say(f"seed {arguments.seed}")
    features = (arguments.only or set(FEATURES)) - arguments.without - missing
    return (draw(arguments.seed, number, features, bool(arguments.only)) for number in itertools.count())


def main():
    arguments = parse_arguments()
    testbed.isolate_mounts()
    with testbed.Testbed.temporary(deadline_s=10**7) as bed:  # The janitor only has to clean up after a kill.
        try:
            site = make_site(bed, arguments.options)
            failed = search(functools.partial(run_guarded, bed, site),
                            itertools.islice(scripts_for(arguments, site), arguments.scripts), arguments.seconds,
                            0 if arguments.replay else arguments.shrink, say)
        except (OSError, testbed.BedError):
            testbed.show_logs(bed.dir)
            raise
        problems = testbed.finish(bed)
    for problem in problems:
        say(f"FAILED at the end: {problem}")
    return 1 if failed or problems else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (OSError, testbed.BedError) as failure:
        print(f"interfaces: {failure}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
