#!/usr/bin/env python3
"""Reads ctest's output for ./dev test.

  ctest_report.py programs    the programs that the tests of `ctest --show-only=json-v1` on stdin need
  ctest_report.py labels      their labels
  ctest_report.py slowest     the 20 slowest tests of `ctest --output-junit` on stdin
  ctest_report.py failures    the first error of each of its failed tests
"""

import json
import re
import sys
from pathlib import Path
from xml.etree import ElementTree

ERROR = re.compile(r"^Traceback|: Failure$|WRONG")
ERROR_LINES = 15


def values_of(name: str) -> list[str]:
    return sorted({value for test in json.load(sys.stdin)["tests"] for entry in test.get("properties", [])
                   if entry["name"] == name for value in entry["value"]})


def first_error(output: str) -> list[str]:
    lines = output.splitlines()
    begin = next((at for at, line in enumerate(lines) if ERROR.search(line)), max(len(lines) - ERROR_LINES, 0))
    return [f"    {line[:300]}" for line in lines[begin:begin + ERROR_LINES]]


def report(arguments: list[str]) -> list[str]:
    if arguments == ["programs"]:
        return [f"bin/{Path(path).name}" for path in values_of("REQUIRED_FILES")]
    if arguments == ["labels"]:
        return values_of("LABELS")
    if arguments == ["slowest"]:
        tests = [(float(test.attrib["time"]), test.attrib["name"])
                 for test in ElementTree.parse(sys.stdin.buffer).iter("testcase")]
        return [f"{seconds:7.1f} s  {name}" for seconds, name in sorted(tests, reverse=True)[:20]]
    if arguments == ["failures"]:
        return [line for test in ElementTree.parse(sys.stdin.buffer).iter("testcase")
                if test.find("failure") is not None
                for line in (f"{test.attrib['name']} failed:", *first_error(test.findtext("system-out", "")))]
    sys.exit(__doc__)


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in report(sys.argv[1:]))
