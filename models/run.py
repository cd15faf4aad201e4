#!/usr/bin/env python3
"""Checks the models of the protocols with spin: the full state space of each variant that the head of a
model names. `passes:` must hold, `fails:` must break an assertion, else a rule is not modelled.

  models/run.py [--quick] [MODEL ...]    --quick: of the broken variants only the first of each model

Prints a table; 1 if a result is not the expected one. --quick reuses results from .cache/models while the model,
this script and spin are unchanged."""
import argparse
import hashlib
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
DEPTH = 1_000_000  # a search that meets it is not a full one, and counts as wrong
VARIANT = re.compile(r"^ \* (passes|fails): +((?:[A-Z_]+ ?)+|1)(?: |$)", re.M)


def variants(model):
    head = model.read_text().split("*/")[0]
    found = [(kind == "passes", names.split()) for kind, names in VARIANT.findall(head)]
    if not any(good for good, _ in found) or all(good for good, _ in found):
        sys.exit(f"{model}: its head names no variant that passes, or none that fails")
    return found


def search(model, names, where):
    """What spin found: "holds", "broken" (an assertion), or a message; and the number of states."""
    defines = [f"-D{name}" for name in names if name != "1"]
    for command in (["spin", *defines, "-a", str(model)],
                    ["cc", "-w", "-DSAFETY", "-DMEMLIM=1024", "-o", "pan", "pan.c"],
                    ["./pan", f"-m{DEPTH}"]):
        done = subprocess.run(command, cwd=where, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        if done.returncode != 0 and command[0] != "./pan":
            return f"{command[0]} failed: {done.stdout.strip()[-300:]}", 0
    text = done.stdout
    states = re.search(r"(\d+) states, stored", text)
    errors = re.search(r"errors: (\d+)", text)
    if not states or not errors:
        return f"no result: {text.strip()[-300:]}", 0
    count = int(states[1])
    if "assertion violated" in text:
        return "broken", count
    if errors[1] != "0" or "max search depth" in text or "Search not completed" in text:
        return f"not searched to the end: {text.strip()[:300]}", count
    return "holds", count


def cached_search(model: pathlib.Path, names: list[str], reuse: bool) -> tuple[str, int]:
    inputs = b"".join(pathlib.Path(path).read_bytes() for path in (model, __file__, shutil.which("spin")))
    cached = HERE.parent / ".cache/models" / hashlib.sha256(inputs + " ".join(names).encode()).hexdigest()
    if reuse and cached.exists() and (found := re.fullmatch(r"(holds|broken) (\d+)\n", cached.read_text())):
        return found[1], int(found[2])
    with tempfile.TemporaryDirectory(prefix="etcfs-model-") as where:
        result, states = search(model, names, where)
    cached.parent.mkdir(parents=True, exist_ok=True)
    cached.write_text(f"{result} {states}\n")
    return result, states


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("models", nargs="*", metavar="MODEL")
    args = parser.parse_args()
    for tool in ("spin", "cc"):
        if not shutil.which(tool):
            sys.exit(f"{tool} is not installed; ./dev models installs it")
    models = [HERE / f"{name}.pml" for name in args.models] or sorted(HERE.glob("*.pml"))
    wrong = 0
    print("| model | variant | states | seconds | result | as expected |\n|---|---|---|---|---|---|", flush=True)
    for model in models:
        broken_seen = False
        for good, names in variants(model):
            if args.quick and not good and broken_seen:
                continue
            broken_seen |= not good
            begin = time.monotonic()
            result, states = cached_search(model, names, reuse=args.quick)
            expected = result == ("holds" if good else "broken")
            wrong += not expected
            name = " ".join(names) if names != ["1"] else "as designed"
            print(f"| {model.stem} | {name} | {states:,} | {time.monotonic() - begin:.1f} | {result} "
                  f"| {'yes' if expected else 'NO'} |", flush=True)
    if wrong:
        print(f"{wrong} not as expected", file=sys.stderr)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
