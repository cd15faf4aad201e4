"""Makes a failing script shorter and plainer, as long as it fails with the same symptom."""

import time

from .script import CHANGES, CONDITIONS, OPTIONS, PAGE, PLACES, REQUEST, VERBS, flags_of

MAX_TRIES = 20


def plainer_calls(call):
    for field in OPTIONS:
        if field.name not in ("fd", "source", "size") and field.name in call.options():
            yield call.but(**{field.name: field.default})
    if call.verb not in ("open", "refuse"):
        yield type(call)(call.node, "open", "plain", call.fd)
    if call.via != VERBS[call.verb][0] and not call.flags:
        yield call.but(via=VERBS[call.verb][0], pieces=0)
    for flag in call.flags.split("+") if "+" in call.flags else ():
        yield call.but(flags=flag)
    for size in (1, PAGE, 2 * PAGE, REQUEST, 2 * REQUEST):
        if call.bad <= size < call.size:
            yield call.but(size=size)


def plainer_descriptors(script):
    """Removes one flag from a descriptor, in all calls that use it."""
    for node, fd in dict.fromkeys((call.node, fd) for call in script.calls for fd in (call.fd, call.source) if fd):
        for flag in flags_of(fd)[1:]:
            renamed = {(node, fd): fd.replace(f"+{flag}", "")}
            yield script.but(calls=tuple(call.but(fd=renamed.get((call.node, call.fd), call.fd),
                                                  source=renamed.get((call.node, call.source), call.source))
                                         for call in script.calls))


class Shrinker:
    """`run(script)` returns a failure or None. A race needs several tries of each candidate."""

    def __init__(self, run, script, failure, seconds):
        self._run, self._deadline = run, time.monotonic() + seconds
        self.script, self.failure = script.but(calls=script.calls[:failure.index + 1]), failure
        self._tries = 1

    def _fails(self, candidate):
        """Keeps the candidate if it does."""
        for _ in range(self._tries):
            if time.monotonic() > self._deadline:
                break
            if (failure := self._run(candidate)) and failure.symptom == self.failure.symptom:
                self.script, self.failure = candidate.but(calls=candidate.calls[:failure.index + 1]), failure
                return True
        return False

    def _with_calls(self, begin, end, *calls):
        return self.script.but(calls=(*self.script.calls[:begin], *calls, *self.script.calls[end:]))

    def _keep_last_conditions(self):
        """They are the slowest calls."""
        conditions = [index for index, call in enumerate(self.script.calls) if call.verb in CONDITIONS]
        for count in range(min(3, len(conditions))):
            dropped = conditions[:len(conditions) - count]
            if self._fails(self.script.but(calls=tuple(
                    call for index, call in enumerate(self.script.calls) if index not in dropped))):
                return

    def _keep_last_changes(self):
        """A race is usually within one call. Short scripts are also the fastest to repeat."""
        *earlier, last = self.script.calls
        changes = [call for call in earlier if call.verb in CHANGES + CONDITIONS]
        for count in (0, 1, 2, 4, len(changes)):
            if count < len(earlier) and self._fails(self.script.but(calls=(*changes[::-1][:count][::-1], last))):
                return

    def _remove_calls(self):
        length = len(self.script.calls)
        while length > 1:
            length = (length + 1) // 2
            end = len(self.script.calls) - 1
            while end > 0:
                self._fails(self._with_calls(max(0, end - length), end))
                end = min(end - length, len(self.script.calls) - 1)

    def _simplify(self):
        for changes in ({"busy": False}, {"place": PLACES[0]}):
            if self.script.but(**changes) != self.script:
                self._fails(self.script.but(**changes))
        while any(map(self._fails, plainer_descriptors(self.script))):
            pass
        for index in range(len(self.script.calls)):
            while index < len(self.script.calls) and any(
                    self._fails(self._with_calls(index, index + 1, call))
                    for call in plainer_calls(self.script.calls[index])):
                pass

    def shrink(self):
        """False if the failure has not occurred again."""
        original = self.failure
        failures = sum(self._fails(self.script) for _ in range(4))
        self._tries = (MAX_TRIES, 8, 4, 2, 1)[failures]
        self._keep_last_changes()
        self._keep_last_conditions()
        before = None
        while before != self.script:
            before = self.script
            self._remove_calls()
            self._simplify()
        return self.failure is not original
