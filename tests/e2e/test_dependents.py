#!/usr/bin/env python3
"""After a fence, whatever may depend on a discarded change fails, and unrelated services go on."""

import os
import pathlib

import testbed
from test_rejoin import Fenced
from testbed import node_logs

REFUSED = "refused a change that may depend on a discarded one"
OVERTAKEN = "refused a call that has waited for the rejoin"


def shell(command):
    """For a Program, which answers EIO if the command fails."""
    return f"if subprocess.run({command!r}, shell=True, stderr=subprocess.DEVNULL).returncode: raise OSError(5, '')"


class Scripts(Fenced):
    def prepare(self, *options):
        self.mount_a(*options)
        for directory in "in", "locks", "own":
            (self.dir_a / directory).mkdir()
        for name in "archive", "in/early", "in/queued", "in/late", "own/old":
            (self.dir_a / name).write_text(name)

    def cgroup(self, name):
        """A prefix that runs a command in a new cgroup."""
        mounts = [line.split() for line in pathlib.Path("/proc/mounts").read_text().splitlines()]
        top = next(fields[1] for fields in mounts if fields[2] == "cgroup2")
        own = pathlib.Path("/proc/self/cgroup").read_text().split("0::/")[-1].strip()
        group = pathlib.Path(top, own, f"etcfs-{os.getpid()}-{name}")
        group.mkdir()
        self.addCleanup(group.rmdir)
        return ["sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "sh"]

    def inputs(self):
        return sorted(os.listdir(self.dir_b / "in"))

    def test_the_input_stays(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.prepare()
        script, other = self.program(), self.program()
        self.assertEqual("ok", script("sibling = subprocess.Popen(['sh', '-c', 'read x; rm in/late 2>&-'], stdin=-1)"))
        self.partition()
        self.assertEqual("ok", script(shell("cat in/* >>archive && rm in/early")))
        self.assertEqual("ok", other("put('own/tmp', b'new'); os.rename('own/tmp', 'own/old')"))
        self.on_b("put('archive', b'!', os.O_APPEND)")
        script.begin(shell("rm in/queued"))
        other.begin("put('own/queued', b'new')")
        self.heal()
        self.assertEqual(["EIO", "ok"], [script.answer(), other.answer()])
        self.assertEqual("ok", script("sibling.communicate(b''); assert sibling.returncode == 1"))
        self.assert_logged(f"{REFUSED}.* command=rm session={script.process.pid}\n")
        removals = [shell("rm in/late"), shell("setsid -w rm in/late"), shell(": >in/late"), shell("mv in/late own")]
        for restart in (lambda: None, lambda: self.bed.kill_serving("a"), lambda: self.bed.replace_serving("a")):
            restart()
            self.assertEqual(["EIO"] * len(removals), [script(removal) for removal in removals])
            self.assertEqual(["ok", "ok"], [script(shell("grep -q late in/late")), other("put('own/next', b'')")])
        self.assertEqual(["early", "late", "queued"], self.inputs())
        self.assertEqual(["archive!", "new"], [(self.dir_b / name).read_text() for name in ("archive", "own/old")])
        self.assertEqual("ok", self.program()("os.unlink('in/early')"))
        self.assertEqual("ok", script(shell(f"{testbed.bin_dir()}/etcfsctl accept-loss {self.dir_a.parent} >&2")))
        self.assertEqual("ok", script(shell("rm in/late")))
        self.assert_fails(testbed.syncfs, self.dir_a)

    def test_a_unit_and_the_caller_of_a_command(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.prepare()
        unit = self.cgroup("unit")
        main, helper, caller = self.program(prefix=unit), self.program(prefix=unit), self.program()
        # Two services in the session of this test.
        loser, neighbour = (self.program(prefix=self.cgroup(name), new_session=False) for name in ("x", "y"))
        self.partition()
        self.assertEqual("ok", main(shell("cat in/early >>archive")))
        self.assertEqual("ok", caller(shell("setsid -w sh -c 'cat in/late >>archive'")))
        self.assertEqual("ok", loser("put('archive', b'x', os.O_APPEND)"))
        self.on_b("put('archive', b'!', os.O_APPEND)")
        self.heal()
        self.assertEqual(["EIO"] * 4, [program("os.unlink('in/late')") for program in (main, helper, caller, loser)])
        self.assertEqual("ok", neighbour("os.mkdir('own/neighbour')"))
        main.end()
        helper.end()
        self.assertEqual("ok", self.program(prefix=unit)("os.unlink('in/late')"))
        self.assert_fails(testbed.syncfs, self.dir_a)

    def test_changes_under_the_lock_of_a_directory(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.prepare()
        holders = {name: self.program(f"os.makedirs('locks/{name}'); fd = os.open('locks/{name}', os.O_RDONLY); "
                                      f"fcntl.flock(fd, EX); put('own/{name}', b'old')")
                   for name in ("held", "released", "kept")}
        holders["unrelated"] = self.program("put('own/unrelated', b'old')")
        self.partition()
        for name, holder in holders.items():
            self.assertEqual("ok", holder(shell(f"printf new >>own/{name}")))
        self.assertEqual("ok", holders["released"]("os.close(fd)"))
        self.on_b(shell("flock locks/held flock locks/released touch locks/held/b"))
        self.heal()
        self.assertEqual({"held": "old", "released": "old", "kept": "oldnew", "unrelated": "oldnew"},
                         {name: (self.dir_b / "own" / name).read_text() for name in holders})
        self.assertEqual(["ENOLCK", "EIO", "ok", "ok"], [holders[name](f"os.mkdir('in/{name}')") for name in holders])
        self.assert_fails(testbed.syncfs, self.dir_a)

    def test_a_suspension_removes_shared_memory_that_has_no_mark_yet(self):
        self.prepare()
        (self.dir_a / "own/memory").write_bytes(bytes(4096))
        attach = "fd = os.open('own/memory', RW); fcntl.lockf(fd, SH, 1, 0)"
        self.program(attach, directory=self.dir_b)
        user = self.program(attach + "; fcntl.lockf(fd, fcntl.LOCK_UN, 1, 1); fcntl.lockf(fd, EX, 1, 1); "
                            "memory = mmap.mmap(fd, 4096); put('own/old', b'new')")
        self.partition()
        self.assertEqual("ok", user("memory[0] = 1; page = (ctypes.c_char * 4096).from_buffer(memory)"))
        self.await_fence()
        self.assertEqual("ok", user("cached = ctypes.c_ubyte(1); ctypes.CDLL(None).mincore(page, 4096, "
                                    "ctypes.byref(cached)); assert cached.value & 1 == 0"))
        self.heal()

    def test_locks_that_are_names(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.prepare()
        take = {"mkdir": "mkdir locks/{}".format, "excl": "set -C; : >locks/{}".format}
        scripts = {f"{kind}-{fate}": self.program() for kind in take for fate in ("broken", "discarded")}
        kept = self.program(shell("mkdir locks/kept"))
        for kind in take:
            self.assertEqual("ok", scripts[f"{kind}-broken"](shell(take[kind](f"{kind}-broken"))))
        self.partition()
        for kind in take:
            self.assertEqual("ok", scripts[f"{kind}-discarded"](shell(take[kind](f"{kind}-discarded"))))
        self.assertEqual("ok", scripts["mkdir-broken"]("put('own/under the lock', b'')"))
        self.on_b(shell("rm -r locks/*-broken; " + "; ".join(take[name.split("-")[0]](name) for name in scripts)))
        self.on_b("os.fsync(os.open('locks', os.O_RDONLY))")
        self.heal()
        for name, script in scripts.items():
            self.assertEqual(["EIO"] * 2, [script(shell(c)) for c in ("echo 1 >archive", f"rm -r locks/{name}")], name)
        self.assertEqual("ok", kept(shell("echo 1 >archive; rmdir locks/kept")))
        self.assertEqual([sorted(scripts), ["old"]], [sorted(os.listdir(self.dir_b / d)) for d in ("locks", "own")])
        self.assert_fails(testbed.syncfs, self.dir_a)

    def test_a_move_between_volumes(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.prepare()
        ctl = [testbed.bin_dir() / "etcfsctl", "volume"]
        testbed.run([*ctl, "create", self.dir_b / "volume"])
        self.addCleanup(testbed.run, [*ctl, "remove", self.dir_b / "volume", "--yes", "--force"])
        script = self.program(shell("mv in/late volume"))
        self.partition()
        self.assertEqual("ok", script(shell("mv in/early volume")))
        self.on_b("put('volume/other', b'')")
        self.heal()
        self.assertEqual("EIO", script(shell("mv in/queued volume")))
        self.assertEqual(["early", "queued"], self.inputs())
        self.assertEqual("in/early", (self.dir_b / "in/early").read_text())
        self.assert_fails(testbed.syncfs, self.dir_a)

    def test_a_crash_during_the_partition(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.prepare()
        script, idle = self.program(), self.program()
        self.partition()
        self.assertEqual("ok", script(shell("cat in/late >>archive")))
        self.bed.kill_serving("a")
        self.heal(until="a service has lost changes")
        self.assertEqual(["EIO", "ok"], [script(shell("rm in/late")), idle("os.mkdir('own/new')")])
        self.assert_fails(testbed.syncfs, self.dir_a)

    def test_old_descriptors_and_queued_calls(self):
        self.prepare()
        changed = ["archive", "in/early", "in/late", "in/queued", "own/old"]
        program = self.program("fd = os.open('archive', RW); log = os.open('archive', os.O_WRONLY | os.O_APPEND); "
                               "own = os.open('untouched', RW); put('tmp', b'tmp'); put('spare', b''); "
                               "memory = mmap.mmap(fd, 0)")
        calls = {"os.unlink('in/early')": "EIO", "put('in/late', b'a')": "EIO", "os.chmod('in/queued', 0)": "EIO",
                 "os.rename('tmp', 'own/old')": "EIO", "put('archive', b'+', os.O_APPEND)": "ok",
                 "os.unlink('spare')": "ok", "os.mkdir('locks/new')": "ok"}
        callers = [self.program() for _ in calls]
        self.partition()
        self.on_b(f"[put(name, b'by b') for name in {changed}]; os.mkdir('locks/by b')")
        for caller, call in zip(callers, calls):
            caller.begin(call)
        for caller in callers:
            testbed.wait_for("the call to wait", lambda: waits_for_mount(caller.process.pid))
        self.heal()
        self.assertEqual(calls, {call: caller.answer() for caller, call in zip(callers, calls)})
        self.assert_logged(OVERTAKEN)
        self.bed.kill_serving("a")
        refused = ["os.pwrite(fd, b'a', 0)", "os.ftruncate(fd, 0)", "os.posix_fallocate(fd, 0, 99)",
                   "os.ftruncate(log, 0)"]
        self.assertEqual(["EIO"] * len(refused), [program(call) for call in refused])
        self.assertEqual("ok", program("os.write(log, b'+'); os.write(own, b'a'); os.fsync(log)"))
        self.assertEqual("EIO", program("memory[0:1] = b'a'; memory.flush()"))
        self.assertEqual(["by b++"] + ["by b"] * 4, [(self.dir_b / name).read_text() for name in changed])
        self.assertEqual("ok", callers[0]("os.unlink('in/early')"))

    def test_on_loss_continue(self):
        self.expect_error("a", node_logs.FENCED_WITH_LOSS)
        self.prepare("-o", "on-loss=continue")
        script = self.program("fd = os.open('own/old', RW)")
        self.partition()
        self.assertEqual("ok", script(shell("cat in/late >>archive")))
        self.on_b("put('archive', b'!', os.O_APPEND); put('own/old', b'by b')")
        self.heal()
        self.assertEqual(["ok", "ok"], [script(shell("rm in/late")), script("os.pwrite(fd, b'a', 0)")])
        self.assert_fails(testbed.syncfs, self.dir_a)


def waits_for_mount(pid):
    """It is in a system call other than the read of its next line."""
    call = pathlib.Path(f"/proc/{pid}/syscall").read_text().split()
    return len(call) > 3 and call[1] != "0x0"


if __name__ == "__main__":
    testbed.main()
