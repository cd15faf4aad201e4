"""Runs many scripts, groups their failures by kind, and reports one shrunk script of each kind."""

import collections
import shlex
import time

from .limits import Limit
from .shrink import Shrinker


def shape(script):
    """Equal for scripts that differ only in nodes, offsets and sizes."""
    return tuple((call.title(), call.fd[2:], call.flags, *sorted(call.options().keys() - {"fd", "at", "size"}))
                 for call in script.calls if call.verb != "open")


def describe(script, failure):
    lines = [f"    {'>' if index == failure.index else ' '} {call}" for index, call in enumerate(script.calls)]
    return "\n".join([f"  {failure.message}", *lines[-12:],
                      f"  ./dev suite interfaces --replay {shlex.quote(str(script))}"])


def search(run, scripts, seconds, shrink_seconds, say):
    """`run(script, counts)` returns a failure or None. Returns the number of failed scripts."""
    counts, kinds, start = collections.Counter(), collections.defaultdict(list), time.monotonic()
    for script in scripts:
        counts["scripts"] += 1
        if failure := run(script, counts):
            if failure.kind not in kinds:
                say(f"script {counts['scripts']}: {failure.kind}")
            kinds[failure.kind].append((script, failure))
        if time.monotonic() - start > seconds:
            break
    elapsed = time.monotonic() - start
    shapes = set()
    for kind, failures in sorted(kinds.items(), key=lambda item: -len(item[1])):
        shrinker = Shrinker(run, *min(failures, key=lambda pair: pair[1].index), shrink_seconds)
        note = "" if not shrink_seconds or shrinker.shrink() else "; it did not fail again"
        if (key := (shrinker.failure.symptom, shape(shrinker.script))) in shapes:
            say(f"\nFAILED in {len(failures)} scripts: {kind}; it shrinks to a script above")
        else:
            say(f"\nFAILED in {len(failures)} scripts: {kind}{note}\n{describe(shrinker.script, shrinker.failure)}")
        shapes.add(key)
    for limit, count in counts.items():
        if isinstance(limit, Limit) and count:
            say(f"kernel limit in {count} calls: {limit.text} ({limit.function})")
    failed = sum(map(len, kinds.values()))
    say(f"{counts['scripts']} scripts with {counts['calls']} calls in {elapsed:.0f} s; {counts['refused']} calls were "
        f"rightly refused or cut short; {failed} scripts failed")
    return failed
