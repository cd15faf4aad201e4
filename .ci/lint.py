#!/usr/bin/env python3
"""Runs the linters on the given files, or on every source file that .ci/lint-exempt.txt does not list.

Start it with `./dev lint`, which installs the linters and configures the build directory.
"""

import argparse
import collections
import concurrent.futures
import json
import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LANGUAGES = {".cc": "c++", ".c": "c++", ".h": "c++", ".py": "python", ".sh": "shell", ".pm": "perl"}


def project_files() -> list[Path]:
    """Lists the files without git, which a source archive lacks."""
    found = []
    for directory, subdirectories, names in os.walk("."):
        subdirectories[:] = [name for name in subdirectories if (name == ".ci" or not name.startswith("."))
                             and not Path(directory, name, "CMakeFiles").exists()]
        found += [Path(directory, name) for name in names]
    return sorted(path for path in found if path.is_file() and not path.is_symlink())


def language(path: Path) -> str | None:
    if path.name.endswith(".rules.yml"):
        return "prometheus"
    if path.suffix in LANGUAGES:
        return LANGUAGES[path.suffix]
    with path.open("rb") as file:
        first_line = file.readline(200)
    if re.match(rb"#!.*\bpython", first_line):
        return "python"
    if re.match(rb"#!.*\bperl", first_line):
        return "perl"
    return "shell" if re.match(rb"#!.*\b(ba)?sh\b", first_line) else None


def is_test(path: Path) -> bool:
    return path.parts[0] == "tests" or path.name.startswith("test_")


def clang_tidy_batches(files: list[Path]) -> list[list[Path]]:
    """Groups the source files by build target. A header that no other file includes is a batch of its own."""
    included = {directory / name for path in files
                for name in re.findall(r'^#include "(.+)"', path.read_text(), re.MULTILINE)
                for directory in (Path(), Path("src"), path.parent)}
    targets = {Path(entry["file"]): re.findall(r" -o (\S+?)\.dir/", entry["command"])[0]
               for entry in json.loads(Path("build-lint/compile_commands.json").read_text())}
    groups = collections.defaultdict(list)
    for path in files:
        if path not in included:
            groups[targets.get(ROOT / path, path)].append(path)
    return sorted(groups.values(), key=len, reverse=True)


def clang_tidy_command(batch: list[Path], header_filter: str) -> list[str]:
    """Checks the files as one translation unit, because most of the time goes into their common headers.

    As in the unity build, private names must therefore be unique in a target.
    """
    # -w: compiler warnings are checked by the build, with the project's compiler.
    return ["clang-tidy-16", "-p", "build-lint", "--quiet", "--extra-arg=-w", f"--header-filter={header_filter}",
            *(f"--extra-arg=-include{ROOT / path}" for path in batch[:-1]), str(batch[-1])]


def commands_for(files: list[Path]) -> list[list[str]]:
    cxx, python, shell, perl, rules = ([path for path in files if language(path) == wanted]
                                       for wanted in ("c++", "python", "shell", "perl", "prometheus"))
    linters = [
        (["clang-format", "--dry-run", "-Werror"], cxx),
        (["flake8"], python),
        (["shellcheck"], shell),
        (["perlcritic", "--quiet"], perl),
        (["promtool", "check", "rules", "--lint-fatal"], rules),
        (["mypy", "--strict", "--allow-untyped-calls", "--follow-imports=silent", "--scripts-are-modules",
          "--cache-dir=.cache/mypy"], [path for path in python if not is_test(path)]),
    ]
    return [[*command, *map(str, paths)] for command, paths in linters if paths]


def passes(command: list[str]) -> bool:
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace")
    if done.returncode != 0:
        print(f"{command[0]} failed:\n{done.stdout}", flush=True)
    return done.returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev lint", description=__doc__)
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    parser.add_argument("files", nargs="*", type=Path, metavar="FILE")
    args = parser.parse_args()
    for path in args.files:
        if not path.is_file():
            parser.error(f"{path}: not a file")
    named = [Path(os.path.relpath(path.resolve(), ROOT)) for path in args.files]
    os.chdir(ROOT)
    exempt = set(Path(".ci/lint-exempt.txt").read_text().splitlines())
    for path in named:
        if str(path) in exempt or not language(path):
            print(f"{path}: not checked ({'listed in .ci/lint-exempt.txt' if language(path) else 'no linter'})")
    files = [path for path in named or project_files() if str(path) not in exempt and language(path)]
    cxx = [path for path in files if language(path) == "c++"]
    header_filter = "|".join(f"/{re.escape(str(path))}$" for path in cxx)
    commands = [clang_tidy_command(batch, header_filter) for batch in clang_tidy_batches(cxx)] + commands_for(files)
    with concurrent.futures.ThreadPoolExecutor(args.jobs) as pool:
        results = list(pool.map(passes, commands))
    print(f"lint: {len(files)} files, {results.count(False)} of {len(results)} linter runs failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
