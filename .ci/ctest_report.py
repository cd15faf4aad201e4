#!/usr/bin/env python3
"""Reads ctest's output for ./dev test.

  ctest_report.py programs    the programs that the tests of `ctest --show-only=json-v1` on stdin need
  ctest_report.py labels      their labels
  ctest_report.py slowest     the 20 slowest tests of `ctest --output-junit` on stdin
"""

import json
import sys
from pathlib import Path
from xml.etree import ElementTree


def values_of(name: str) -> list[str]:
    return sorted({value for test in json.load(sys.stdin)["tests"] for entry in test.get("properties", [])
                   if entry["name"] == name for value in entry["value"]})


def report(arguments: list[str]) -> list[str]:
    if arguments == ["programs"]:
        return [f"bin/{Path(path).name}" for path in values_of("REQUIRED_FILES")]
    if arguments == ["labels"]:
        return values_of("LABELS")
    if arguments == ["slowest"]:
        tests = [(float(test.attrib["time"]), test.attrib["name"])
                 for test in ElementTree.parse(sys.stdin.buffer).iter("testcase")]
        return [f"{seconds:7.1f} s  {name}" for seconds, name in sorted(tests, reverse=True)[:20]]
    sys.exit(__doc__)


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in report(sys.argv[1:]))
