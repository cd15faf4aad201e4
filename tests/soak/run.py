#!/usr/bin/env python3
"""Runs many kinds of clients on three nodes and three etcd members under random, overlapping faults. Needs root.

The work runs in rounds. After each round the faults end, and everything is verified. The seed fixes the choices, but
not the timing. The exit status is 0 without a violation, 1 with violations, and 2 if the test itself failed.
"""

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
import traceback
from pathlib import Path

import cluster
import editor
import failover
import faults
import growth
import publishers
import sharers
import testbed
from audit import Audit
from keeper import Keeper
from logs import LogWatcher
from replicator import Replicator
from state import AREAS, NODES, STUCK_S, State, now
from testbed import poll, workers

ROUND_S = 45


class Stuck(Exception):
    pass


def alarm(*_):
    raise Stuck("the verification does not end")


class Soak:
    def __init__(self, args, bed):
        self.args, self.bed = args, bed
        self.state = state = State(bed, args.logs, args.seed, args.pause)
        self.programs = [kind(state, node, AREAS[(i + k) % 2])
                         for i, kind in enumerate(publishers.KINDS) for k, node in enumerate(NODES)]
        self.programs += [failover.Pair(state, *kind, AREAS[i % 2]) for i, kind in enumerate(failover.KINDS)]
        board = sharers.Board()
        self.programs += [sharers.Sharer(state, node, board) for node in NODES]
        self.workers = [*(editor.Editor(state, i) for i in range(editor.EDITORS)), Keeper(state), Replicator(state),
                        *self.programs]
        self.faults = faults.Faults(state, self.workers, args.faults)
        self.watcher = LogWatcher(state)
        self.audit = None
        self.pids = {}

    def create_files(self):
        top = self.state.path(NODES[0])
        cluster.etcfsctl("volume", "create", top, "vol", "--size", cluster.QUOTA).check_returncode()
        (top / "ballast").mkdir()
        for area in AREAS:
            editor.create_files(top / area / "work")
        for program in self.programs:
            program.create_files()
        for node in NODES:
            self.bed.wait_serving(node)

    def start_worker(self, worker):
        """The worker and the processes that it starts form a process group."""
        if (pid := os.fork()) == 0:
            try:
                os.setpgid(0, 0)
                testbed.libc.prctl(workers.PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
                os.close(self.bed.janitor)
                worker.main()
            except BaseException:
                worker.wrong("harness", traceback.format_exc())
            finally:
                os._exit(1)
        os.setpgid(pid, pid)
        self.pids[worker] = pid

    def stop_workers(self):
        for pid in self.pids.values():
            os.killpg(pid, signal.SIGKILL)
        self.pids = {}

    def run(self):
        # The clients carry on after a loss, and check what it has cost each file.
        self.bed.start(self.args.overwrite, ",".join(filter(None, ("on-loss=continue", self.args.options))))
        self.audit = Audit(self.state)
        self.create_files()
        for worker in self.workers:
            self.start_worker(worker)
        self.watcher.start()
        end, number = now() + self.args.seconds, 0
        while not self.state.run.last_round:
            number += 1
            self.state.run.review = 0
            self.faults.run_round(number, min(end, now() + ROUND_S))
            if self.faults.failed:
                return
            self.state.run.last_round = now() > end - ROUND_S / 3
            signal.alarm(10 * STUCK_S)
            with self.faults.during_review(number):
                self.review(number)
            self.audit.after_round()
            signal.alarm(0)
            samples = ", ".join(f"{name} {values[-1]}" for name, values in self.audit.samples.items())
            print(f"round {number}: {self.operations()} operations; {samples}", flush=True)
        self.stop_workers()
        self.audit.at_end()

    def review(self, number):
        self.state.run.review, healed = number, now()

        def stuck():
            return [worker for worker, pid in self.pids.items() if testbed.start_time(pid) is None
                    or (since := worker.progress.busy_since) and now() > max(healed, since) + STUCK_S]

        poll(lambda: all(worker.progress.reviewed == number for worker in self.workers) or stuck(), 10 * STUCK_S, 0.1)
        if found := stuck():
            places = "".join(f"{worker.name}\n{workers.where(self.pids[worker])}\n" for worker in found)
            self.state.note("stuck", places + self.bed.inspect("locks", "--contended").stdout)
            raise Stuck(f"these workers hang or have died: {', '.join(worker.name for worker in found)}")

    def operations(self):
        return sum(worker.progress.operations for worker in self.workers)

    def summary(self, verdict, seconds):
        def listed(counts):
            return ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none"

        samples = {name: f"medians by quarter {growth.quarters(values)}, at most {max(values)}"
                   for name, values in (self.audit.samples if self.audit else {}).items()}
        lines = {"faults": listed(self.faults.counts), "packets cut between nodes": self.faults.cut_packets,
                 "logged": listed(self.watcher.counts), **samples, "violations": listed(self.state.violations())}
        return "".join(f"{name}: {text}\n" for name, text in lines.items()) + (
            f"soak: {verdict}; seed {self.args.seed}, {self.args.overwrite}, {seconds:.0f} s, "
            f"{self.operations()} operations, {self.faults.counts.total()} faults")


def parse_arguments():
    parser = argparse.ArgumentParser(prog="./dev suite soak", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("seconds", type=float, nargs="?", default=3600, metavar="SECONDS", help="default: an hour")
    parser.add_argument("--seed", type=int, default=random.randrange(2**32), help="default: a new one")
    parser.add_argument("--faults", type=lambda text: list(filter(None, text.split(","))), default=faults.NAMES,
                        help=f"only these, separated by commas: {', '.join(faults.NAMES)}")
    parser.add_argument("--overwrite", choices=("redirect", "in-place"), default="redirect")
    parser.add_argument("--options", default="", help="further mount options, such as lost-locks=eio")
    parser.add_argument("--pause", type=float, default=0.15, metavar="SECONDS",
                        help="an editor's mean pause between operations (default: %(default)s)")
    parser.add_argument("--keep", action="store_true", help="keep the logs of a run without violations too")
    args = parser.parse_args()
    if unknown := set(args.faults) - set(faults.NAMES):
        parser.error(f"unknown faults: {', '.join(sorted(unknown))}")
    if not (0 < args.seconds < 1e7 and 0 <= args.pause < 10):
        parser.error("SECONDS must be between 0 and 10,000,000, and --pause between 0 and 10")
    if os.geteuid() != 0:
        parser.error("mounting needs root")
    return args


def main():
    args, began, completed = parse_arguments(), now(), False
    testbed.isolate_mounts()
    testbed.isolate_network()
    args.logs = Path(tempfile.mkdtemp(prefix="etcfs-soak-", dir=testbed.beds_root()))
    print(f"seed {args.seed}; logs are in {args.logs}", flush=True)
    with cluster.Cluster.temporary(deadline_s=args.seconds + 30 * STUCK_S) as bed:
        soak = Soak(args, bed)
        signal.signal(signal.SIGALRM, alarm)
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            soak.run()
            completed = True
        except Stuck as error:
            soak.state.violation("stuck", error)
        except (Exception, KeyboardInterrupt):
            traceback.print_exc()
        signal.alarm(0)
        soak.stop_workers()
        soak.watcher.read()
        shutil.copytree(bed.dir / "log", args.logs, dirs_exist_ok=True)
        violations = soak.state.violations()
        for node in NODES:
            if bed.signal(node, signal.SIGKILL):
                bed.clear_dead_mount(node)
    status = 1 if set(violations) - {"harness"} else 0 if completed and not violations else 2
    if status == 0 and not args.keep:
        summary = soak.summary("ok", now() - began)
        shutil.rmtree(args.logs)
    else:
        summary = f"logs: {args.logs}\n" + soak.summary(("ok", "FAILED", "BROKEN")[status], now() - began)
    print(summary, flush=True)
    return status


if __name__ == "__main__":
    sys.exit(main())
