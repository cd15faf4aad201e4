"""The scripts of `./dev suite interfaces`, with each node's calls in its guest."""

import functools
import inspect
import math
import os
from pathlib import Path

from cluster import MOUNT, expect
from io_calls import agent, script, syscalls
from io_calls.draw import FEATURES, draw
from io_calls.runner import run_script
from io_calls.search import search
from io_calls.site import Site
from rig.host import say
from testbed.workers import new_seed, rounds

REGRESSIONS = Path(__file__).resolve().parents[2] / "interfaces/regressions.txt"
SCRIPTS = 300
SHRINK_S = 60


class GuestAgent:
    """Has the methods of `agent.Agent`."""

    def __init__(self, process, is_reference=False):
        self._process, self._is_reference = process, is_reference
        process(exec, "import sys; sys.path.append('/run')")

    def __getattr__(self, method):
        # A partial is sent by name, whereas the rig would send a function's source.
        return functools.partial(self._process, functools.partial(agent.serve, self._is_reference, method))


def install_agent(node):
    node.run("mkdir /run/io_calls")
    for module in (agent, script, syscalls):
        source = Path(inspect.getfile(module))
        node.put(os.path.join("/run/io_calls", source.name), source.read_bytes())


def compare_with_ext4(cluster):
    """The reference is the root filesystem of node a."""
    cluster.mkfs_and_mount()
    cluster.on_both(install_agent)
    with cluster.a.process() as a, cluster.b.process() as b, cluster.a.process() as ext4:
        site = Site({"a": GuestAgent(a), "b": GuestAgent(b), "ext4": GuestAgent(ext4, is_reference=True)},
                    {"a": MOUNT, "b": MOUNT, "ext4": "/var/tmp/reference"}, "etcfsctl")
        seed, missing = new_seed(), site.missing_features()
        known = [each for each in script.parse_file(REGRESSIONS) if not any(word in str(each) for word in missing)]
        scripts = known + [draw(seed, number, set(FEATURES) - missing) for number in range(rounds(SCRIPTS))]
        failed = search(functools.partial(run_script, site), scripts, math.inf, SHRINK_S, say)
    expect(failed, 0, f"failed scripts of seed {seed}")
