#!/usr/bin/env python3
"""Measures work that several nodes share, on EtcFS and beside it on other filesystems or builds.

All nodes run on this machine with default options. Needs root and a build. The groups are:

  busy     create, churn (create, stat, unlink), hotset (read 200 files, replace one per 10 reads) and
           read_mostly (one per 1,000), with one client per node that never pauses
  paced    the same with a pause of 5 ms after each operation
  file     tailed_log (one client appends, another follows) and file_halves (O_DSYNC overwrites in separate halves)
  tree     grep -r and rm -r of 300 directories with 10 files each that the first node has just written
  large    two nodes that take turns creating a file in directories of 20,000 and 200,000 entries
  fine     paced_churn, paced_hotset, paced_log (appends to one file) and paced_sessions (rewrites under flock), whose
           times include their pause of 5 ms; on one and two nodes lock_ring (byte locks that pass from client to
           client), direct_regions, synced_regions and interleaved (writes to parts of one file)
  one-directory
           script (shell loops that create, stat and remove 500 files on each node), and at 20 steps a second on
           each node slow_churn, uploads (write, rename, read), spool (deliver, list and remove mail) and job_dirs
           (mkdir, write, rmdir)
  apps     the patterns of applications on two nodes: ior_hard, shared_datafile, cached_readers, reopening_readers,
           watched_image, sqlite_readers, range_locks, logs, sessions, maildir and web_root
  dovecot  dovecot_maildir and dovecot_mdbox: Dovecot's IMAP server on two nodes, with one mailbox

The filesystems take turns at each workload. Handoffs, etcd commits, FUSE requests and requests between nodes are per
operation. The exit status is 1 if a workload fails or sees wrong data on EtcFS; on another filesystem that is only
reported.
"""

import argparse
import contextlib
import imaplib
import os
import pathlib
import signal
import sqlite3
import sys

import cpu_state
import testbed
from comparison import filesystems, measurement, options
from comparison.filesystems import Ceph, EtcFS, Filesystem, Gluster, Moose
from fsbench import runner
from sharing import applications, clusters, directories, dovecot, fine, one_directory
from sharing.clients import Job, Site, WrongData
from sharing.report import Report

DEFAULT_GROUPS = ("busy", "paced", "file", "tree", "large", "fine", "one-directory", "apps")
WORKLOAD_FAILURES = (*measurement.FAILURES, WrongData, AssertionError, sqlite3.Error, imaplib.IMAP4.error)


class Sitting:
    def __init__(self, args: argparse.Namespace, chosen: dict[str, Filesystem]) -> None:
        self.args, self.chosen = args, chosen
        self.clusters: dict[str, clusters.Cluster] = {}
        self.report = Report(list(chosen))
        self.failures: list[tuple[str, str]] = []  # the filesystem, and what has happened

    def start(self, beds: contextlib.ExitStack) -> None:
        if self.args.link_delay:
            clusters.delay_all_links(beds, self.args.link_delay)
            print(f"a round trip takes {clusters.round_trip_ms():.2f} ms")
        for label, filesystem in self.chosen.items():
            self.clusters[label] = clusters.Cluster(filesystem, beds, self.args.delay)
            print(f"{label}: {filesystem.version()}; {filesystem.setup}", flush=True)

    def measure(self, jobs: list[Job]) -> None:
        for run in range(self.args.repeat):
            for position, job in enumerate(sorted(jobs, key=lambda job: max(job.nodes, 2))):
                mounts = {label: cluster.resize(max(job.nodes, 2)) for label, cluster in self.clusters.items()}
                testbed.say(f"run {run + 1} of {self.args.repeat}: {job.group}, {job.workload}, {job.nodes} nodes")
                for label in list(mounts)[::-1] if (run + position) % 2 else mounts:
                    self.run_job(job, label, Site(mounts[label], f"{job.group}.{job.workload}.{job.nodes}.{run}", run,
                                                  self.args.seconds, self.clusters[label].read_counters))
                if self.args.json:
                    self.report.save(self.args.json)

    def run_job(self, job: Job, label: str, site: Site) -> None:
        try:
            os.mkdir(site.directory(0))
            for workload, nodes, figures in job.run(site):
                self.report.add((workload, nodes, label), figures)
            self.clusters[label].sync()
        except WORKLOAD_FAILURES as error:
            self.failures.append((label, f"{job.workload} on {job.nodes} nodes: {error}"))
            testbed.say(f"FAILED: {label}, {self.failures[-1][1]}")


def arguments() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="./dev bench shared-work", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--only", nargs="+", metavar="NAME", default=DEFAULT_GROUPS,
        help="groups, or workloads of fine, one-directory, apps and dovecot (default: all groups but dovecot)")
    add("--workloads", nargs="+", choices=directories.WORKLOADS, default=list(directories.WORKLOADS),
        help="of busy and paced")
    add("--nodes", nargs="+", type=int, choices=range(1, 65), metavar="N", default=[1, 2, 6],
        help="numbers of nodes for busy, paced, one-directory and the paced workloads of fine (default: 1 2 6)")
    add("--peers", default="etcfs", help="any of etcfs, moosefs, gluster and ceph, comma-separated (default: etcfs)")
    add("--etcfs", action="append", default=[], metavar="LABEL=ARGS",
        help="another EtcFS (repeatable); ARGS: --bin DIR, --overwrite MODE, options of etcfs")
    add("--repeat", type=int, choices=range(1, 100), metavar="N", default=3,
        help="runs; the table shows medians (default: 3)")
    add("--seconds", type=options.positive, default=3,
        help="of each run, except in tree, large and dovecot (default: 3)")
    add("--messages", type=int, choices=range(1, 10_000), metavar="N", default=60,
        help="of each client of dovecot (default: 60)")
    add("--members", type=int, choices=(1, 3, 5), default=1, help="of etcd (default: 1)")
    add("--delay", type=float, metavar="MS", help="added to each round trip from a node to etcd")
    add("--link-delay", type=options.positive, metavar="MS",
        help="added to every round trip: between nodes, etcd members and the servers of other filesystems")
    add("--forward", action="store_true", help="busy and paced: the prototype in sharing/forwarding.py")
    add("--json", type=pathlib.Path, metavar="FILE", help="also write the medians here, after each workload")
    add("--list-packages", action="store_true", help="only print the Debian packages that this command needs")
    cpu_state.add_option(parser)
    return parser


def choose_jobs(args: argparse.Namespace) -> list[Job]:
    counts = sorted(set(args.nodes))
    known = [*directories.jobs(list(dict.fromkeys(args.workloads)), counts, args.forward), *fine.jobs(counts),
             *one_directory.jobs(counts), *applications.jobs(), *dovecot.jobs(args.messages)]
    if unknown := set(args.only) - {name for job in known for name in (job.group, job.workload)}:
        raise ValueError(f"--only: no group or workload is called {min(unknown)!r}")
    return [job for job in known if job.group in args.only or job.workload in args.only]


def choose_filesystems(args: argparse.Namespace) -> dict[str, Filesystem]:
    known = {"etcfs": EtcFS(testbed.bin_dir().resolve(), None, []), "moosefs": Moose(), "gluster": Gluster(),
             "ceph": Ceph()}
    chosen = options.choose_columns(known, args.peers.split(","), args.etcfs)
    for filesystem in chosen.values():
        if isinstance(filesystem, EtcFS):
            filesystem.members = args.members
    return chosen


def main() -> int:
    parser = arguments()
    args = parser.parse_args()
    try:
        jobs, chosen = choose_jobs(args), choose_filesystems(args)
    except ValueError as error:
        parser.error(str(error))
    if args.list_packages:
        print(*(package for filesystem in chosen.values() for package in filesystem.packages),
              *{dovecot.PACKAGE for job in jobs if job.group == "dovecot"})
        return 0
    filesystems.isolate()
    signal.signal(signal.SIGTERM, runner.interrupt)
    sitting = Sitting(args, chosen)
    with cpu_state.hold(args), contextlib.ExitStack() as beds:
        sitting.start(beds)
        try:
            sitting.measure(jobs)
        finally:
            print(sitting.report.table(), flush=True)
    for label, failure in sitting.failures:
        print(f"shared_work: FAILED: {label}, {failure}", file=sys.stderr)
    return int(any(isinstance(chosen[label], EtcFS) for label, _ in sitting.failures))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except measurement.FAILURES as failure:
        sys.exit(f"shared_work: {failure}")
    except KeyboardInterrupt:
        sys.exit("shared_work: interrupted; the results are incomplete")
