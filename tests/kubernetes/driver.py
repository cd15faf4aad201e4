"""Runs the scenarios. run.py starts it inside the machine of the control plane."""

import argparse
import json
import os
import random
import re
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import releases
from rig import control_plane
from rig.control_plane import LOGS
from rig.node import NODES, Node
from rig.support import Failure, expect, run, say
from scenarios import SCENARIOS


def start_cluster() -> None:
    say("starting the control plane and two nodes")
    control_plane.start()
    with ThreadPoolExecutor() as pool:
        list(pool.map(Node.power_on, NODES))


def run_scenario(name: str, seed: int) -> dict[str, Any]:
    scenario = SCENARIOS[name]
    result: dict[str, Any] = {"name": name, "seed": seed, "error": None}
    start = time.monotonic()
    earlier = releases.logged_errors()
    try:
        releases.switch_to(scenario.release)
        say(f"{name}: {scenario.function.__doc__}")
        random.seed(seed)
        result["measured"] = scenario.function(scenario.release)
        scenario.release.verify()
        expect([line for line in sorted(releases.logged_errors() - earlier)
                if not any(re.search(pattern, line) for pattern in scenario.errors)], [], "errors in the logs")
    except Exception as error:
        result["error"] = str(error) if isinstance(error, Failure) else repr(error)
        say(f"{name} FAILED: {result['error']}")
        (LOGS / "failure.txt").write_text(traceback.format_exc() + run("kubectl", "describe", "pods"))
        print(run("kubectl", "get", "pods", "--output=wide"))
    return result | {"seconds": round(time.monotonic() - start)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--start", action="store_true", help="start the cluster first")
    arguments = parser.parse_args()
    if not os.path.islink(releases.DISK):
        raise Failure("this is not the test cluster; use ./dev suite kubernetes")
    if arguments.start:
        start_cluster()
    results = []
    for name in arguments.names:
        results.append(run_scenario(name, arguments.seed))
        (LOGS / "results.json").write_text(json.dumps(results, indent=2) + "\n")
        if results[-1]["error"]:
            break  # the next scenario would inherit a broken cluster
        say(f"{name} passed in {results[-1]['seconds']} s")
    passed = sum(not result["error"] for result in results)
    if results:
        say(f"{passed} of {len(arguments.names)} scenarios passed with --seed {arguments.seed}")
    return 0 if passed == len(arguments.names) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"kubernetes: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
