#!/usr/bin/env python3
"""Metrics, health checks, the slow-operation log, etcfsctl top, and the dashboard against a real Prometheus."""

import contextlib
import fcntl
import http.client
import json
import math
import os
import pty
import re
import shutil
import signal
import socket
import subprocess
import urllib.parse
from datetime import datetime

import testbed

# A page of each release, without values.
RELEASED_SERIES = [testbed.REPO / f"tests/e2e/stored/0.{minor}.0-metrics.txt" for minor in (1, 2, 3, 4)]
DASHBOARD = testbed.REPO / "deploy/grafana/etcfs.json"
RULES = testbed.REPO / "deploy/prometheus/etcfs.rules.yml"
MANUAL = testbed.REPO / "docs/monitoring.md"


def program(name):
    found = shutil.which(name) or shutil.which(name, path=testbed.REPO / ".cache/prometheus/usr/bin")
    assert found, f"{name} is missing: run ./dev setup"
    return found


def get(port, path, method="GET"):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=15)) as connection:
        try:
            connection.request(method, path)
            reply = connection.getresponse()
            return reply.status, reply.read().decode()
        except ConnectionError as error:
            return 0, str(error)


class MonitoringCase(testbed.Case):
    nodes = ("a", "b")
    mount_args = ("--power-saving",)

    def port(self, node):
        return self.bed.metrics_addresses[node][1]

    def await_state(self, node, state):
        self.eventually((200 if state == "ready" else 503, state + "\n"), lambda: get(self.port(node), "/readyz"))
        self.assertEqual((200, "ok\n"), get(self.port(node), "/healthz"))

    def mount(self, node, *args):
        point = self.bed.mount(node, *self.mount_args, *args)
        self.addCleanup(self.bed.umount, node)
        return point

    def start(self, *argv, **kw):
        process = self.enterContext(subprocess.Popen(argv, **kw))
        self.addCleanup(process.kill)
        return process

    @contextlib.contextmanager
    def stopped(self, name):
        testbed.kill_recorded(self.bed.pid_file(name), signal.SIGSTOP)
        try:
            yield
        finally:
            testbed.kill_recorded(self.bed.pid_file(name), signal.SIGCONT)

    def top_argv(self, *args):
        return [testbed.bin_dir() / "etcfsctl", "top", "--interval", "100ms", *args]

    def top(self, point, status=0):
        done = subprocess.run(self.top_argv(point, "--json"), capture_output=True, timeout=30)
        self.assertEqual(status, done.returncode, done.stderr)
        return json.loads(done.stdout)

    def in_flight(self, point):
        return [(request["operation"], request["waiting_for"]) for request in self.top(point)["requests"]]

    def await_log(self, node, pattern):
        self.eventually(True, lambda: bool(re.search(pattern, self.bed.log(f"node-{node}").read_text(), re.M)))


class Endpoints(MonitoringCase):
    def test_every_released_series_remains(self):
        page = get(self.port("a"), "/metrics")[1]
        current = {line if line.startswith("#") else line.rpartition(" ")[0] for line in page.splitlines()}
        for released in RELEASED_SERIES:
            self.assertEqual(set(), set(released.read_text().splitlines()) - current, released.name)
        subprocess.run([program("promtool"), "check", "metrics"], input=page, text=True, check=True)

    def test_alerts_use_existing_metrics_and_both_are_documented(self):
        names = set(re.findall(r"# TYPE etcfs_(\w+)", get(self.port("a"), "/metrics")[1]))
        self.assertEqual(set(), set(re.findall(r"etcfs_(\w+?)(?:_bucket)?\b", RULES.read_text())) - names)
        names |= set(re.findall(r"alert: (\w+)", RULES.read_text()))
        self.assertEqual(set(), names - set(re.findall(r"`(\w+)`", MANUAL.read_text())))

    def test_methods_and_paths(self):
        self.assertEqual((200, ""), get(self.port("a"), "/healthz?verbose", "HEAD"))
        self.assertEqual(405, get(self.port("a"), "/healthz", "POST")[0])
        self.assertEqual(404, get(self.port("a"), "/status")[0])  # it has file names

    def test_replies_after_more_probes_than_the_connection_limit_gave_up(self):
        self.mount("probed", "--ttl", "30")
        with self.stopped("node-probed"):
            for _ in range(40):
                socket.create_connection(("127.0.0.1", self.port("probed"))).close()
        self.await_state("probed", "ready")

    def test_states_while_etcd_is_away(self):
        self.mount("c")
        testbed.syncfs(self.a)
        testbed.syncfs(self.b)
        self.await_state("a", "ready")
        with self.stopped("etcd-0"):
            self.await_state("a", "suspended")
            mkdir = self.start("mkdir", self.a / "later")
            self.eventually([("lookup", "heartbeat")], lambda: self.in_flight(self.a))
            self.await_log("a", r"still running operation=lookup .* waited_for=heartbeat:.* state=suspended "
                           rf"pid={mkdir.pid} ino=\d+ path=/later$")
            self.bed.kill_serving("c")
            self.await_state("c", "starting")
            self.assertEqual("starting", self.top(self.bed.mountpoint("c"))["state"])
        self.assertEqual(0, mkdir.wait(30))
        for node in "abc":
            self.await_state(node, "ready")


class Fenced(MonitoringCase):
    nodes = ()

    def test_not_ready_until_it_has_joined_again(self):
        agent = self.bed.dir / "agent"  # a node cannot join while the agent is still fencing it
        agent.write_text('#!/bin/sh\nwhile [ -e "$0.hold" ]; do sleep 0.1; done\n')
        agent.chmod(0o755)
        a, b = (self.mount(node, "--fence-agent", f"command:{agent}") for node in "ab")
        self.eventually(2, lambda: self.top(a)["live_nodes"])
        agent.with_suffix(".hold").touch()
        with self.stopped("node-b"):
            self.assertEqual("unreachable", self.top(b, status=1)["state"])
            self.eventually(1, lambda: self.top(a)["live_nodes"])
        self.await_state("b", "fenced")
        mkdir = self.start("mkdir", b / "later")
        self.eventually([("lookup", "rejoin")], lambda: self.in_flight(b))
        self.assertEqual("fenced", self.top(b)["state"])
        agent.with_suffix(".hold").unlink()
        self.await_state("b", "ready")
        self.assertEqual(0, mkdir.wait(30))


class Top(MonitoringCase):
    def test_counts_operations_with_default_options_and_across_a_restart(self):
        self.bed.scraped = False
        self.addCleanup(setattr, self.bed, "scraped", True)
        point = self.mount("plain")
        top = self.start(*self.top_argv(point, "--json", "--count", "0"), stdout=subprocess.PIPE)
        reports = (report for report in map(json.loads, top.stdout) if report["state"] != "unreachable")
        self.assertEqual("node-plain", next(reports)["node"])
        for name in ("before", "after"):
            for i in range(7):
                (point / f"{name}{i}").mkdir()
            with open(point / name, "wb", buffering=0) as file:
                file.write(b"x" * 8192)
                os.fsync(file.fileno())
            (point / f"{name}0").rmdir()
            seen = [next(reports)]
            while not seen[-1]["operations"]["rmdir"]["count"]:
                seen.append(next(reports))
            self.assertEqual(7, sum(report["operations"]["mkdir"]["count"] for report in seen))
            self.assertEqual(8192, sum(report["written_bytes"] for report in seen))
            for cause in ("commit", "device"):
                self.assertGreater(sum(report["wait_seconds"][cause] for report in seen), 0, cause)
            if name == "before":
                self.bed.kill_serving("plain")

    def test_the_first_report_after_a_hang_omits_earlier_work(self):
        point = self.mount("hung")
        (point / "earlier").mkdir()
        with self.stopped("node-hung"):
            top = self.start(*self.top_argv(point, "--json", "--count", "0"), stdout=subprocess.PIPE)
            reports = map(json.loads, top.stdout)
            self.assertEqual("unreachable", next(reports)["state"])
        report = next(report for report in reports if report["state"] != "unreachable")
        self.assertEqual(0, report["operations"].get("mkdir", {"count": 0})["count"])

    def test_names_the_file_that_waits_for_another_node(self):
        name = os.fsdecode(b"odd\n\x1b\xff")
        holder = self.mount("holder", "--ttl", "30")
        waiter = self.mount("waiter", "--ttl", "30", "--slow-threshold", "200ms")
        quiet = self.mount("quiet", "--slow-threshold", "0")
        (holder / "dir").mkdir()
        (holder / "dir" / name).touch()
        (waiter / "dir" / name).stat()
        (holder / "dir" / name).write_text("x")
        with self.stopped("node-holder"):
            unlogged = self.start("test", "-s", quiet / "dir" / name)
            cat = self.start("cat", waiter / "dir" / name, stdout=subprocess.PIPE)
            path = re.escape(r"/dir/odd\x0a\x1b\xff")
            self.await_log("waiter", rf"still running .* waited_for=lock:.* pid={cat.pid} .* path={path}$")
            self.assertRegex(testbed.run(self.top_argv(waiter)).stdout, rf" lock +{cat.pid} +{path}\n")
        self.assertEqual(b"x", cat.stdout.read())
        self.assertEqual(0, unlogged.wait(30))
        self.assertNotIn("slow operation", self.bed.log("node-quiet").read_text())
        self.await_log("waiter", rf"slow operation operation=.* pid={cat.pid} .* path={path}$")
        (holder / "in-root").touch()
        with self.stopped("node-holder"):
            stat = self.start("test", "-d", waiter)
            self.await_log("waiter", rf"still running .* waited_for=lock:.* pid={stat.pid} .* path=/$")
        self.assertEqual(0, stat.wait(30))

    def test_a_blocking_lock_call_is_shown_but_is_not_slow(self):
        with open(self.a / "locked", "w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            flock = self.start("flock", self.b / "locked", "true")
            self.eventually([("setlkw", "advisory_lock")], lambda: self.in_flight(self.b))
            self.eventually(True, lambda: self.top(self.b)["requests"][0]["seconds"] > 1.1)
            self.assertRegex(get(self.port("b"), "/metrics")[1], r"oldest_request_seconds{.*} 0\n")
        self.assertEqual(0, flock.wait(30))
        self.assertEqual([], self.in_flight(self.b))
        self.assertNotIn("operation=setlkw", self.bed.log("node-b").read_text())

    def test_redraws_a_terminal_until_the_unmount(self):
        point = self.bed.mount("tty", *self.mount_args)
        master, slave = pty.openpty()
        top = self.start(*self.top_argv(point), stdout=slave, stderr=subprocess.PIPE, text=True)
        os.close(slave)
        with open(master, "rb") as terminal:
            titles = (line for line in terminal if b"\x1b[H" in line)
            for _ in range(2):
                self.assertIn(b"node node-tty: ready", next(titles))
            self.bed.umount("tty")
            self.assertEqual(1, top.wait(30))
        self.assertIn("was unmounted", top.stderr.read())

    def test_bad_arguments(self):
        for args, message in (([], "needs a mount point"), ([self.bed.dir], "not on an EtcFS mount"),
                              ([self.a, "--count", "x"], "not a count")):
            done = testbed.run(self.top_argv(*args), check=False)
            self.assertEqual(2, done.returncode, done.stdout)
            self.assertIn(message, done.stdout)


class Volumes(MonitoringCase):
    nodes = ("a",)
    device_size = "128M"

    def samples(self, node, name):
        """By the labels after `node`, without `volume_id`."""
        found = re.findall(rf'^etcfs_{name}{{fs="test",node="[^"]*",?(.*?)(?:,volume_id="\d+")?}} (.*)$',
                           get(self.port(node), "/metrics")[1], re.M)
        return {labels: float(value) for labels, value in found}

    def ctl(self, *args):
        return testbed.run([testbed.bin_dir() / "etcfsctl", *args]).stdout

    def test_a_full_volume_its_snapshot_and_its_refusals(self):
        full, roomy = self.a / os.fsdecode(b'"full\n\xff'), self.a / "roomy"
        for volume in (roomy, full):
            self.ctl("volume", "create", volume, "--size", "1M")
        (full / "f").write_bytes(bytes(1 << 20))
        (roomy / "f").write_bytes(bytes(8192))
        for volume in (roomy, full):
            created = json.loads(self.ctl("snapshot", "create", volume, "--json"))["created"]
        (roomy / "f").unlink()
        for path, size in ((full / "g", 1), (self.a / "huge", 1 << 30)):
            with open(path, "w") as file, self.assertRaises(OSError):
                os.posix_fallocate(file.fileno(), 0, size)
        self.assertEqual({'cause="quota"': 1, 'cause="space"': 1}, self.samples("a", "refused_writes_total"))
        self.eventually({"": 8192}, lambda: self.samples("a", "retained_bytes"))

        self.mount("one", "--metrics-volumes", "1")
        label = r'volume="\"full\\x0a\\xff"'
        self.eventually({label: 1 << 20}, lambda: self.samples("one", "volume_used_bytes"))
        for name, expected in (
                ("volume_limit_bytes", {label: 1 << 20}), ("volume_used_inodes", {label: 3}),
                ("volume_last_snapshot_timestamp_seconds", {label: datetime.fromisoformat(created).timestamp()}),
                ("volumes", {"": 2}), ("omitted_volumes", {"": 1}), ("snapshots", {"": 2}),
                ("fullest_volume_ratio", {"": 1})):
            self.assertEqual(expected, self.samples("one", name), name)
        subprocess.run([program("promtool"), "check", "metrics"], input=get(self.port("one"), "/metrics")[1],
                       text=True, check=True)

    def test_schedules_and_replicas_across_a_rollback(self):
        source, copy = self.a / "source", self.a / "copy"
        volume = json.loads(self.ctl("volume", "create", source, "--json"))
        self.ctl("snapshot", "create", source, "s")
        self.ctl("snapshot", "schedule", source, "--weekly", "1")
        self.ctl("volume", "replicate", source, copy)
        link, = json.loads(self.ctl("volume", "replicas", copy, "--json"))["replicas"]
        replicated = datetime.fromisoformat(link["taken"]).timestamp()
        self.ctl("volume", "rollback", source, "s", "--discard", "--yes")
        taken = {snapshot["name"].partition("-")[0]: datetime.fromisoformat(snapshot["created"]).timestamp()
                 for snapshot in json.loads(self.ctl("snapshot", "list", source, "--json"))["snapshots"]}
        # The sender reads the clock before it requests its snapshot.
        self.assertTrue(taken["s"] <= replicated <= taken["replica"], (replicated, taken))
        week, monday = 7 * 86400, 4 * 86400

        self.mount("late")
        self.eventually({'volume="source"': taken["auto"] - (taken["auto"] - monday) % week + week},
                        lambda: self.samples("late", "volume_snapshot_due_timestamp_seconds"))
        self.assertEqual({'volume="source"': replicated, 'volume="copy"': replicated},
                         self.samples("late", "volume_replica_timestamp_seconds"))
        self.assertIn(f'volume="source",volume_id="{volume["id"]}"', get(self.port("late"), "/metrics")[1])


class Dashboard(MonitoringCase):
    def setUp(self):
        config = self.bed.dir / "prometheus.yml"
        targets = [f"127.0.0.1:{self.port(node)}" for node in self.nodes]
        config.write_text(json.dumps({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": [str(RULES)],
            "scrape_configs": [{"job_name": "etcfs", "static_configs": [{"targets": targets}]}]}))
        self.api_port = testbed.free_port()
        server = self.bed.spawn("prometheus", [
            program("prometheus"), f"--config.file={config}", f"--storage.tsdb.path={self.bed.dir / 'tsdb'}",
            f"--web.listen-address=127.0.0.1:{self.api_port}"])
        self.addCleanup(server.kill)
        self.eventually(200, lambda: get(self.api_port, "/-/ready")[0])

    def query(self, expression):
        for variable, value in (("$fs", self.bed.fs), ("$node", ".*"), ("$__rate_interval", "1m")):
            expression = expression.replace(variable, value)
        status, body = get(self.api_port, "/api/v1/query?" + urllib.parse.urlencode({"query": expression}))
        self.assertEqual(200, status, f"{expression}: {body}")
        return [series["metric"] for series in json.loads(body)["data"]["result"]
                if math.isfinite(float(series["value"][1]))]

    def has_data(self, target):
        legend = set(re.findall(r"{{(\w+)}}", target.get("legendFormat", "")))
        return any(legend <= labels.keys() for labels in self.query(target["expr"]))

    def test_every_query_has_data_under_load(self):
        dashboard = json.loads(DASHBOARD.read_text())
        panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
        self.assertTrue(panels and all(panel["targets"] for panel in panels))

        def empty_panels_after_load():
            for writer, reader in ((self.a, self.b), (self.b, self.a)):
                data = os.urandom(1 << 18)
                (writer / "load").write_bytes(data)
                self.assertEqual(data, (reader / "load").read_bytes())
            return [panel["title"] for panel in panels if not all(map(self.has_data, panel["targets"]))]

        self.eventually(2, lambda: len(self.query("up == 1")))
        self.eventually([], empty_panels_after_load)
        choices = {}
        for variable in dashboard["templating"]["list"][1:]:
            selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            choices[variable["name"]] = {labels[label] for labels in self.query(selector)}
        self.assertEqual({"fs": {"test"}, "node": {"node-a", "node-b"}}, choices)

        def firing():
            return [(alert["alertname"], alert.get("node")) for alert in self.query('ALERTS{alertstate="firing"}')]

        self.assertEqual([], firing())
        self.bed.kill_serving("b")
        self.eventually([("EtcfsRestarted", "node-b")], firing)


if __name__ == "__main__":
    testbed.main()
