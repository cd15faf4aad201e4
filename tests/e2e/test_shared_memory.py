#!/usr/bin/env python3
"""SQLite in WAL mode and LMDB on two nodes, one of which dies at each step of a commit or checkpoint."""

import ctypes
import itertools
import signal
import sqlite3

import testbed
from testbed.programs import Program


class Sqlite:
    memory = "db-shm"

    def __init__(self, directory, synchronous, journal="wal"):
        self.db = sqlite3.connect(directory / "db", isolation_level=None, timeout=15)
        self.db.executescript(f"pragma journal_mode={journal}; pragma synchronous={synchronous};"
                              "create table if not exists t (key integer primary key, value)")

    def put(self, key):
        self.db.execute("insert into t values (?, zeroblob(100))", (key,))

    def checkpoint(self, _):
        self.db.execute("pragma wal_checkpoint(restart)").fetchall()

    def keys(self):
        if (found := self.db.execute("pragma integrity_check").fetchall()) != [("ok",)]:
            return found
        return [key for key, in self.db.execute("select key from t order by key")]

    def close(self):
        self.db.close()


class LmdbError(Exception):
    pass


class Lmdb:
    memory = "lock.mdb"
    READ_ONLY, NOT_FOUND = 0x20000, -30798

    class Value(ctypes.Structure):
        _fields_ = [("size", ctypes.c_size_t), ("data", ctypes.c_char_p)]

    def __init__(self, directory, flags=0):
        self.library, self.env = ctypes.CDLL("liblmdb.so.0"), ctypes.c_void_p()
        self.run("env_create", ctypes.byref(self.env))
        try:
            self.run("env_open", self.env, bytes(directory), flags, 0o644)
        except LmdbError:
            self.close()
            raise

    def run(self, name, *args):
        if (code := getattr(self.library, "mdb_" + name)(*args)) not in (0, self.NOT_FOUND):
            raise LmdbError(code)
        return code == 0

    def begin(self, flags):
        txn, table = ctypes.c_void_p(), ctypes.c_uint()
        self.run("txn_begin", self.env, None, flags, ctypes.byref(txn))
        self.run("dbi_open", txn, None, 0, ctypes.byref(table))
        return txn, table

    def value(self, key):
        return ctypes.byref(self.Value(1, bytes([key])))

    def put(self, key):
        txn, table = self.begin(0)
        self.run("put", txn, table, self.value(key), self.value(key), 0)
        self.run("txn_commit", txn)

    def keys(self):
        txn, table = self.begin(self.READ_ONLY)
        found = [key for key in range(1, 10) if self.run("get", txn, table, self.value(key), self.value(0))]
        self.library.mdb_txn_abort(txn)
        return found

    def close(self):
        self.library.mdb_env_close(self.env)


def connect(state, kind, *args):
    state.db = kind(*args)


def do(state, method, *args):
    return getattr(state.db, method)(*args)


def put_and_list(state, key):
    state.db.put(key)
    return state.db.keys()


class SharedMemory(testbed.Case):
    nodes = ("a", "b")
    device_size = "512M"

    def setUp(self):
        self.node = self._testMethodName.removeprefix("test_")
        self.doomed = self.bed.mount(self.node)
        (self.a / self.node).mkdir()
        self.numbers = itertools.count()

    def connected(self, point, name, kind, *args):
        program = self.enterContext(Program())
        self.assertIsNone(program.call(connect, kind, point / name, *args))
        return program

    def pair(self, kind, *args):
        """A database with the keys 1 to 3, its program on node a, and that on the node which will die."""
        name = f"{self.node}/{next(self.numbers)}"
        (self.a / name).mkdir()
        survivor = self.connected(self.a, name, kind, *args)
        self.assertEqual([1], survivor.call(put_and_list, 1))
        victim = self.connected(self.doomed, name, kind, *args)
        self.assertEqual([1, 2], survivor.call(put_and_list, 2))
        self.assertEqual([1, 2, 3], victim.call(put_and_list, 3))
        return name, survivor, victim

    def stop_at_each_step(self, method, kind, *args):
        """Yields a database, its programs and whether the method has returned, for each of its system calls."""
        for calls in itertools.count():
            name, survivor, victim = self.pair(kind, *args)
            done = victim.stop_after(calls, do, method, 4)
            (self.b / name / kind.memory).read_bytes()  # stores the pages, as a reader or the kernel may at any time
            yield name, survivor, victim, done
            if done:
                return

    def check_deaths(self, method, kind, *args):
        """Returns, for each step, whether the survivor went on. Each database must open whole afterwards."""
        steps = list(self.stop_at_each_step(method, kind, *args))
        self.bed.kill(self.node)
        for _, survivor, victim, _ in steps:
            victim.kill()
            survivor.begin(put_and_list, 5)
        went_on = []
        for name, survivor, _, done in steps:
            seen = survivor.result()
            went_on.append(isinstance(seen, list))
            if seen != signal.SIGBUS:
                survivor.call(do, "close")
            survivor.kill()
            kept = self.connected(self.b, name, kind, *args).call(do, "keys")
            last = [5] * went_on[-1]
            allowed = [[1, 2, 3, 4, *last]] * (method == "put") + [[1, 2, 3, *last]] * (method != "put" or not done)
            self.assertIn(kept, allowed, name)
            if went_on[-1]:
                self.assertEqual(kept, seen, name)
        return went_on

    def check_sqlite(self, method, synchronous):
        went_on = self.check_deaths(method, Sqlite, synchronous)
        self.assertEqual((True, False, True), (went_on[0], all(went_on), went_on[-1]))

    def test_sqlite_commit_normal(self):
        self.check_sqlite("put", "normal")

    def test_sqlite_commit_full(self):
        self.check_sqlite("put", "full")

    def test_sqlite_checkpoint(self):
        self.check_sqlite("checkpoint", "normal")

    def test_lmdb_commit(self):
        self.assertEqual({False}, set(self.check_deaths("put", Lmdb)))

    def test_an_unread_lmdb_commit_stops_newcomers_too(self):
        name, survivor, victim = self.pair(Lmdb)
        self.assertEqual([1, 2, 3], survivor.call(do, "keys"))
        self.assertIsNone(victim.call(do, "put", 4))
        self.bed.kill(self.node)
        self.bed.wait_for_log("a", "a node has died while it may have been changing a database")
        for point in (self.a, self.b):
            self.assertIsInstance(self.enterContext(Program()).call(connect, Lmdb, point / name), LmdbError)
        self.assertEqual(signal.SIGBUS, survivor.call(put_and_list, 5))
        self.assertEqual([1, 2, 3, 4, 5], self.connected(self.b, name, Lmdb).call(put_and_list, 5))

    def test_deaths_that_stop_nobody(self):
        name, after_close, victim = self.pair(Lmdb)
        self.assertIsNone(victim.call(do, "close"))
        self.assertEqual([1, 2, 3], self.connected(self.doomed, name, Lmdb, Lmdb.READ_ONLY).call(do, "keys"))
        _, with_journal, victim = self.pair(Sqlite, "extra", "delete")
        self.assertFalse(victim.stop_after(20, do, "put", 4))
        self.bed.kill(self.node)
        for survivor in (after_close, with_journal):
            self.eventually([1, 2, 3], lambda: survivor.call(do, "keys"))
            self.assertEqual([1, 2, 3, 5], survivor.call(put_and_list, 5))


if __name__ == "__main__":
    testbed.main()
