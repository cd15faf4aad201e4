#!/usr/bin/env python3
"""Tests the chart without a cluster. Needs helm, openssl, busybox, curl and etcd in PATH, and EtcFS in ETCFS_BIN."""

import base64
import http.server
import json
import os
import pathlib
import re
import ssl
import subprocess
import tempfile
import threading
import unittest

from testbed import REPO, bin_dir, etcd_command, free_port

CHART = REPO / "deploy/helm/etcfs"
DISK = {"device": {"hostPath": "/dev/disk"}}
REPLICATION = {"volumes": [{"name": "web", "path": "volumes/a $(b)", "destination": "/mnt/standby/web"}],
               "ssh": {"host": "root@standby", "existingSecret": "key"}}
EVERYTHING = {"device": {"claim": {"size": "1Ti", "storageClassName": "io2"}}, "mkfs": {"enabled": True},
              "controller": {"snapshotter": {"enabled": True}}, "backup": {"enabled": True, "existingClaim": "nfs"},
              "monitoring": {"port": 9555, "serviceMonitor": True, "rules": True, "dashboard": True}}
RESTORE = {"mkfs": {"enabled": False}, "backup": {"existingClaim": "nfs", "restore": "a b"}}
SECRETS = [f"Secret/a-etcd-{role}" for role in ("ca", "client", "server")]


class Failed(Exception):
    pass


def run(*command, **options):
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, **options)
    if result.returncode:
        raise Failed(result.stdout + result.stderr)
    return result.stdout


def pods(objects):
    specs = [o.get("spec", {}).get("jobTemplate", o).get("spec", {}) for o in objects.values()]
    return {spec["template"]["metadata"]["labels"]["app.kubernetes.io/component"]: spec["template"]["spec"]
            for spec in specs if "template" in spec}


def expand(text):
    """Treats `$$` and `$(NODE_NAME)` as kubelet does."""
    return re.sub(r"\$\$|\$\(NODE_NAME\)", lambda found: "$" if found[0] == "$$" else "node1", text)


class ChartTest(unittest.TestCase):
    def setUp(self):
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def helm(self, *arguments, values):
        return run("helm", *arguments, "--kube-version=1.34.0", "--values=-", input=json.dumps(values),
                   env={"PATH": os.environ["PATH"], "HOME": str(self.dir)})

    def render(self, values, *options, release="a", installed=None):
        """Returns the objects by KIND/NAME. `installed` holds those that the cluster already has."""
        options += ("--dry-run=server", f"--kube-apiserver={self.api_with(installed)}") if installed else ()
        text = self.helm("template", release, CHART, "-n", "ns", *options, values=DISK | values)
        # Python has no YAML parser, so a second chart converts the documents.
        (self.dir / "json/templates").mkdir(parents=True, exist_ok=True)
        (self.dir / "json/Chart.yaml").write_text("{apiVersion: v2, name: json, version: 1.0.0}")
        (self.dir / "json/templates/all").write_text("{{ range .Values.all }}\n---\n{{ fromYaml . | toJson }}{{ end }}")
        text = self.helm("template", self.dir / "json", values={"all": text.split("\n---\n")})
        objects = map(json.loads, re.findall(r'^\{".*', text, re.M))
        return {f"{o['kind']}/{o['metadata']['name']}": o for o in objects}

    def serve(self, reply, tls=None):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                status, body = reply(self)
                data = json.dumps(body).encode()
                self.send_response_only(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", len(data))
                self.end_headers()
                self.wfile.write(data)

            do_DELETE = do_GET

        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Handler))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        self.addCleanup(server.shutdown)
        return server.server_port

    def api_with(self, objects):
        paths = {}
        for prefix, kinds in (("/api/v1", ["Secret"]), ("/apis/apps/v1", ["DaemonSet", "StatefulSet"])):
            paths[prefix] = {"resources": [{"name": f"{k.lower()}s", "kind": k, "namespaced": True} for k in kinds]}
            paths |= {f"{prefix}/namespaces/ns/{name.lower().replace('/', 's/')}": o
                      for name, o in objects.items() if o["kind"] in kinds}

        def reply(request):
            found = paths.get(request.path.partition("?")[0])
            return (200, found) if found else (404, {})

        return f"http://127.0.0.1:{self.serve(reply)}"

    def unpack(self, secret):
        directory = pathlib.Path(tempfile.mkdtemp(dir=self.dir))
        for name, data in secret["data"].items():
            (directory / name).write_bytes(base64.b64decode(data))
        return directory


class Templates(ChartTest):
    def test_lint(self):
        self.assertIn("0 chart(s) failed", self.helm("lint", "--strict", CHART, values=EVERYTHING))

    def test_default_image_has_the_version_of_the_programs(self):
        version = run(bin_dir() / "etcfsctl", "--version").split()[1]
        self.assertEqual(pods(self.render({}))["mount"]["containers"][0]["image"], f"localhost/etcfs:{version}")

    def test_bad_values_are_named(self):
        for values, message in (
                ({"device": {}}, "exactly one of"),
                ({"device": {"hostPath": "/dev/x", "existingClaim": "x"}}, "exactly one of"),
                ({"device": {"hostPath": "/tmp/file"}}, "hostPath"),
                ({"device": {"claim": {"size": "1Ti"}}}, "storageClassName"),
                ({"image": {"repository": "host/etcfs:1"}}, "repository"),
                ({"mkfs": {"force": True}}, "force"),
                ({"filesystem": "a b"}, "filesystem"),
                ({"mount": {"ttl": "100ms"}}, "mount.ttl"),
                ({"mount": {"ttl": "11min"}}, "mount.ttl"),
                ({"mount": {"extraArgs": ["--node=x"]}}, "--node=x"),
                ({"etcd": {"endpoints": ["e"]}}, "etcd.clientSecret"),
                ({"mount": {"extraArgs": ["--ttl 5s"]}}, "--option=value"),
                ({"device": {"claim": {"size": "100GB", "storageClassName": "io2"}}}, "such as 100Gi"),
                ({"mount": {"extraArgs": ["--peer-ports=7000"]}}, "--peer-ports"),
                *(({"mount": {"peerChannel": {"ports": ports}}}, "peerChannel.ports")
                  for ports in ("7001-7000", "1-65536", "a", -1, 70000)),
                ({"etcd": {"quotaGiB": 4}}, "four times"),
                ({"etcd": {"quotaGiB": 4, "bundled": {"enlargedTo": "15Gi"}}}, "four times"),
                ({"etcd": {"bundled": {"enlargedTo": "16GB"}}}, "enlargedTo"),
                *(({"etcd": {"bundled": {"version": version}}}, "etcd.bundled.version") for version in ("new", 3.3, 3)),
                ({"admission": {"priorityQuota": "yes"}}, "priorityQuota"),
                ({"csi": {"keeperSELinuxType": "a b"}}, "keeperSELinuxType"),
                ({"storageClass": {"mountOptions": ["nfsvers=4"]}}, "mountOptions"),
                ({"etcd": {"user": "u"}}, "etcd.passwordSecret"),
                ({"etcd": {"clientSecret": "s"}}, "serverSecret"),
                ({"etcd": {"bundled": {"storageClassName": "a"}}}, "that this release provides"),
                ({"diskStorageClass": {"create": True, "name": "a"}}, "another StorageClass"),
                ({"diskStorageClass": {"create": True}, "controller": {"enabled": False}}, "needs controller.enabled"),
                ({"storageClass": {"default": True}}, "etcd.bundled.storageClassName"),
                ({"storageClass": {"parameters": {"mode": 0o770}}}, "mode"),
                ({"storageClass": {"parameters": {"inodes": "1M"}}}, "inodes"),
                ({"backup": {"enabled": True}}, "backup.existingClaim"),
                ({"backup": {"keep": 0}}, "keep"),
                ({"replication": {"volumes": REPLICATION["volumes"]}}, "replication.ssh.host"),
                ({"replication": REPLICATION | {"volumes": REPLICATION["volumes"] * 2}}, "the name web twice"),
                ({"replication": {"ssh": {"host": "a b"}}}, "host"),
                ({"backup": {"schedule": "daily"}}, "schedule"),
                ({"backup": {"existingClaim": "c", "restore": "../f"}}, "restore"),
                (RESTORE | {"mkfs": {"enabled": True}}, "mkfs.enabled=false"),
                ({"monitoring": {"serviceMonitor": True}}, "monitoring.port")):
            with self.subTest(values), self.assertRaisesRegex(Failed, message):
                self.render(values)
        with self.assertRaisesRegex(Failed, "at most 30"):
            self.render({}, release="a" * 31)

    def test_two_releases_share_no_object_or_directory(self):
        first, second = self.render(EVERYTHING), self.render(EVERYTHING, release="b")
        self.assertEqual(first.keys() & second.keys(), set())
        for text in ("/var/lib/etcfs/a", "a.csi.etcfs.io", "--fs=a"):
            self.assertIn(text, json.dumps(first))
            self.assertNotIn(text, json.dumps(second))

    def test_credentials_reach_only_the_pods_that_need_them(self):
        objects = self.render(EVERYTHING)
        specs = pods(objects)
        for secret, users in (("ca", set()), ("server", {"etcd"}), ("client", {"mount", "mkfs", "backup"})):
            self.assertEqual({name for name in specs if f"a-etcd-{secret}" in json.dumps(specs[name])}, users)
        self.assertEqual({name for name in specs if specs[name].get("automountServiceAccountToken", True)},
                         {"controller", "unmount"})
        self.assertNotRegex(json.dumps([o.get("rules") for o in objects.values()]), r"secrets|pods|\*")

    def test_only_the_snapshotter_needs_the_snapshot_api(self):
        for values in ({}, EVERYTHING | {"controller": {"enabled": False, "snapshotter": {"enabled": True}}}):
            self.assertNotIn("snapshot.storage.k8s.io", json.dumps(self.render(values)))
        objects = self.render({"controller": {"provisioner": {"enabled": False}, "resizer": {"enabled": False},
                                              "snapshotter": {"enabled": True}}})
        self.assertEqual([c["name"] for c in pods(objects)["controller"]["containers"]], ["csi", "snapshotter"])
        self.assertEqual(objects["VolumeSnapshotClass/a"]["driver"], "a.csi.etcfs.io")
        self.assertIn("volumesnapshotcontents/status", json.dumps(objects["ClusterRole/a.csi.etcfs.io"]))

    def test_values_of_a_chart_without_snapshots_and_backups(self):
        reused = self.render({"controller": {"snapshotter": None}, "volumeSnapshotClass": None, "backup": None})
        self.assertEqual(reused.keys(), self.render({}).keys())

    def test_each_replicated_volume_has_a_cronjob(self):
        for device in (DISK, {"device": EVERYTHING["device"]}):
            objects = self.render(device | {"replication": REPLICATION})
            self.assertEqual(objects["CronJob/a-replicate-web"]["spec"]["schedule"], "*/5 * * * *")
            pod = pods(objects)["replication"]
            self.assertIn(f"ServiceAccount/{pod['serviceAccountName']}", objects)
            container = pod["containers"][0]
            self.assertLessEqual({m["name"] for m in container["volumeMounts"]}, {v["name"] for v in pod["volumes"]})
            *command, via, source, destination = map(expand, container["command"])
            self.assertEqual(command, ["etcfsctl", "volume", "replicate"])
            self.assertRegex(via, r"^--via=ssh -i /ssh/ssh-privatekey .* -p 22 'root@standby'$")
            self.assertEqual((source.partition("/mnt/")[2], destination), ("volumes/a $(b)", "/mnt/standby/web"))
        self.assertEqual(self.render({"replication": None}).keys(), self.render({}).keys())

    def test_uninstall_keeps_the_disk_and_certificates(self):
        kept = {name for name, o in self.render(EVERYTHING).items()
                if o["metadata"].get("annotations", {}).get("helm.sh/resource-policy") == "keep"}
        self.assertEqual(kept, {*SECRETS, "PersistentVolumeClaim/a-device"})

    def test_an_upgrade_spreads_the_new_controllers(self):
        spec = self.render({})["Deployment/a-controller"]["spec"]["template"]["spec"]
        self.assertEqual(spec["topologySpreadConstraints"][0]["matchLabelKeys"], ["pod-template-hash"])

    def test_the_class_for_disks_has_in_place_volumes_that_cdi_clones(self):
        self.assertNotIn("StorageClass/a-disks", self.render({"diskStorageClass": None}))
        objects = self.render({"diskStorageClass": {"create": True}})
        disks = objects["StorageClass/a-disks"]
        self.assertEqual((disks["provisioner"], disks["parameters"], disks["allowVolumeExpansion"]),
                         (objects["StorageClass/a"]["provisioner"], {"overwrite": "in-place"}, True))
        self.assertEqual(disks["metadata"]["annotations"], {"cdi.kubevirt.io/clone-strategy": "csi-clone",
                                                            "storageclass.kubevirt.io/is-default-virt-class": "false"})

    def mkfs_job(self, values):
        """Its spec, its pod's affinity and its variables."""
        job, = (o["spec"] for name, o in self.render({"mkfs": {"enabled": True}} | values).items() if "-mkfs-" in name)
        pod = job["template"]["spec"]
        return job, pod.get("affinity", {}), {v["name"]: v["value"] for v in pod["containers"][0]["env"]}

    def test_two_pods_on_different_nodes_choose_the_fence_agent(self):
        zone = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []}}
        job, affinity, variables = self.mkfs_job({"nodeAffinity": zone})
        self.assertEqual((job["completionMode"], job["completions"], job["parallelism"], variables["QUALIFY"]),
                         ("Indexed", 2, 2, "yes"))
        self.assertEqual(affinity, {"nodeAffinity": zone, "podAntiAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": [{
                "topologyKey": "kubernetes.io/hostname",
                "labelSelector": {"matchLabels": job["template"]["metadata"]["labels"]}}]}})
        for agent in ("none", "pr"):
            job, affinity, variables = self.mkfs_job({"mount": {"fenceAgent": agent}})
            self.assertEqual((job.get("completions"), affinity, variables["QUALIFY"]), (None, {}, ""))

    def test_mkfs_accepts_an_open_etcd_only_on_request(self):
        for etcd, insecure in (({}, ""), ({"allowInsecure": True}, ""), ({"endpoints": ["e"], "clientSecret": "s"}, ""),
                               ({"endpoints": ["e"], "allowInsecure": True}, "yes")):
            self.assertEqual(self.mkfs_job({"etcd": etcd})[2]["INSECURE_ETCD"], insecure)

    def test_no_default_selects_the_timer_for_in_place_files(self):
        self.assertNotIn("--longest-request", json.dumps(pods(self.render(EVERYTHING))))

    def test_smallest_release(self):
        objects = self.render({"etcd": {"endpoints": ["e"], "clientSecret": "s"}, "controller": {"enabled": False},
                               "storageClass": {"create": False}})
        self.assertEqual(set(objects), {"CSIDriver/a.csi.etcfs.io", "DaemonSet/a-csi", "DaemonSet/a-mount",
                                        "ServiceAccount/a-csi", "ServiceAccount/a-mount"})

    def test_the_standby_has_the_limits_of_the_mount_and_smaller_requests(self):
        objects = self.render({"mount": {"resources": {"limits": {"memory": "4Gi"}}}})
        main, standby = pods(objects)["mount"]["containers"]
        self.assertEqual(standby["args"], [*main["args"], "--standby"])
        self.assertEqual([(c["resources"]["requests"]["memory"], c["resources"]["limits"]) for c in (main, standby)],
                         [("512Mi", {"memory": "4Gi"}), ("32Mi", {"memory": "4Gi"})])

    def test_both_mount_containers_get_the_settings_of_the_peer_channel(self):
        node_address = [{"fieldRef": {"fieldPath": "status.hostIP"}}]
        for values, options, address in (({}, [], node_address), (None, [], node_address),
                                         ({"ports": 7000}, ["--peer-ports=7000"], node_address),
                                         ({"ports": "7-9", "useNodeAddress": False}, ["--peer-ports=7-9"], []),
                                         ({"ports": 7000, "enabled": False}, ["--no-peer-channel"], [])):
            pod = pods(self.render({"mount": {"peerChannel": values}}))["mount"]
            self.assertTrue(pod["hostNetwork"])
            for container in pod["containers"]:
                with self.subTest(values=values, container=container["name"]):
                    self.assertEqual([word for word in container["args"] if "peer-" in word], options)
                    self.assertEqual([v["valueFrom"] for v in container["env"] if v["name"] == "PEER_ADDRESS"], address)
                    self.assertNotIn("ports", container)  # they would keep the next pod off the node

    def test_only_the_daemonsets_tolerate_every_taint(self):
        for values, tolerant in (({}, {"mount", "csi"}), ({"tolerateAllTaints": False}, set())):
            specs = pods(self.render(EVERYTHING | values))
            self.assertEqual({name for name in specs if specs[name]["tolerations"]}, tolerant)

    def test_text_stays_text(self):
        text = "a 'b' \"c\" $(NODE_NAME) $$ {{ d }} #é\n- f"
        objects = self.render({"device": {"hostPath": "/dev/" + text[:-4]}, "mount": {"extraArgs": [text]},
                               "etcd": {"endpoints": ["e"], "clientSecret": "1", "user": text, "passwordSecret": "no"}},
                              release="yes")
        self.assertLessEqual({text, f"--user={text}", f"--device=/dev/{text[:-4]}", "--node=node1"},
                             set(map(expand, pods(objects)["mount"]["containers"][0]["args"])))
        self.assertIn("StorageClass/yes", objects)

    def test_rules_and_dashboard_are_the_packaged_ones(self):
        objects = self.render(EVERYTHING)
        self.assertEqual(objects["ConfigMap/a-dashboard"]["data"]["etcfs.json"],
                         (REPO / "deploy/grafana/etcfs.json").read_text())
        self.assertEqual(re.findall(r'"alert": "(\w+)', json.dumps(objects["PrometheusRule/a-rules"])),
                         re.findall(r"- alert: (\w+)", (REPO / "deploy/prometheus/etcfs.rules.yml").read_text()))


class Upgrades(ChartTest):
    def setUp(self):
        super().setUp()
        self.first = self.render(EVERYTHING)

    def test_upgrade_and_reinstall_change_nothing(self):
        self.assertEqual(self.render(EVERYTHING, installed=self.first), self.first)
        self.assertEqual(self.render(EVERYTHING, installed={name: self.first[name] for name in SECRETS}), self.first)

    def test_renewal_keeps_the_ca_and_the_pods(self):
        renewal = {"etcd": {"bundled": {"certificates": {"generation": 2}}}}
        second = self.render(EVERYTHING | renewal, installed=self.first)
        self.assertEqual(pods(second), pods(self.first))
        self.assertEqual([second[name]["data"] == self.first[name]["data"] for name in SECRETS], [True, False, False])
        verify = ("openssl", "verify", "-CAfile", self.unpack(self.first[SECRETS[0]]) / "ca.crt")
        run(*verify, "-purpose", "sslclient", self.unpack(second[SECRETS[1]]) / "tls.crt")
        run(*verify, "-verify_hostname", "a-etcd-2.a-etcd.ns.svc.cluster.local",
            self.unpack(second[SECRETS[2]]) / "tls.crt")

    def test_a_new_image_gets_a_new_mkfs_job(self):
        (added,) = self.render(EVERYTHING | {"image": {"tag": "next"}}).keys() - self.first.keys()
        self.assertRegex(added, "^Job/a-mkfs-")

    def test_changes_that_would_break_running_mounts_are_refused(self):
        for values in ({"filesystem": "b"}, {"hostDir": "/b"}, {"etcd": {"endpoints": ["e"], "clientSecret": "s"}}):
            with self.subTest(values), self.assertRaisesRegex(Failed, "an upgrade cannot change"):
                self.render(EVERYTHING | values, installed=self.first)
        del self.first[SECRETS[0]]
        with self.assertRaisesRegex(Failed, "a-etcd-ca is missing"):
            self.render(EVERYTHING, installed=self.first)


class Scripts(ChartTest):
    """Runs the rendered scripts in the image's shell, with the generated certificates."""

    def setUp(self):
        super().setUp()
        objects = self.render(EVERYTHING | RESTORE) | self.render(EVERYTHING)
        self.commands = {name: ["busybox", *map(expand, pod["containers"][0]["command"])]
                         for name, pod in pods(objects).items()}
        self.client, self.server = (self.unpack(objects[name]) for name in SECRETS[1:])
        self.disk = self.dir / "disk $(x) 'y'"
        self.disk.touch()
        os.truncate(self.disk, 128 << 20)
        self.env = {"PATH": f"{bin_dir()}:{os.environ['PATH']}", "DEVICE": str(self.disk), "OVERWRITE": "redirect",
                    "ARENA_SIZE": "16Mi", "MOUNTPOINT": str(self.dir / "host/mnt")}

    def start(self, *command, **options):
        process = self.enterContext(subprocess.Popen(command, env=self.env, text=True, **options))
        self.addCleanup(process.kill)
        return process

    def start_etcd(self):
        url = f"https://127.0.0.1:{free_port()}"
        self.start(*etcd_command("data", url, f"http://127.0.0.1:{free_port()}", "--client-cert-auth",
                                 "--trusted-ca-file=ca.crt", "--cert-file=tls.crt", "--key-file=tls.key"),
                   cwd=self.server, stderr=subprocess.DEVNULL)
        return [f"--etcd={url}", f"--ca={self.client}/ca.crt", f"--cert={self.client}/tls.crt",
                f"--key={self.client}/tls.key"]

    def identity(self):
        with self.disk.open("rb") as disk:
            return disk.read(4096)

    def test_mkfs_formats_once_and_never_forces(self):
        mkfs = self.commands["mkfs"] + self.start_etcd()
        run(*mkfs, "--fs=a", env=self.env)
        identity = self.identity()
        self.assertTrue(any(identity))
        self.assertIn("nothing was changed", run(*mkfs, "--fs=a", env=self.env))
        with self.assertRaisesRegex(Failed, "holds data"):
            run(*mkfs, "--fs=b", env=self.env)
        self.assertEqual(self.identity(), identity)

    def test_restore_watches_the_device_for_the_mounts_ttl(self):
        container, = pods(self.render(RESTORE | {"mount": {"ttl": "40s"}}))["restore"]["containers"]
        self.assertIn({"name": "TTL", "value": "40s"}, container["env"])
        self.assertIn('"--ttl=$TTL"', container["command"][2])

    def test_restore_lists_the_backups_and_spares_an_existing_filesystem(self):
        connection = [*self.start_etcd(), "--fs=a"]
        self.env["FILE"] = str(self.dir / "no such file")
        with self.assertRaisesRegex(Failed, r"(?s)no such file does not exist.*disk \$"):
            run(*self.commands["restore"], *connection, env=self.env)
        run(*self.commands["mkfs"], *connection, env=self.env)
        self.assertIn("nothing was changed", run(*self.commands["restore"], *connection, env=self.env))

    def test_the_first_mount_waits_for_mkfs(self):
        (self.dir / "host").mkdir(0o755)
        connection = [*self.start_etcd(), "--fs=a"]
        mount = self.start(*self.commands["mount"], *connection, "--", "echo", "a  $b",
                           stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        self.assertTrue(any("mkfs.enabled" in line for line in mount.stderr))
        run(*self.commands["mkfs"], *connection, env=self.env)
        self.assertEqual(mount.communicate(timeout=60)[0], "a  $b\n")
        self.assertEqual((self.dir / "host").stat().st_mode & 0o777, 0o700)

    def daemon_options(self, connection, *options, mounted=False):
        """What the mount script passes on. /proc is a mount point that every host has."""
        command = [word.replace('" $MOUNTPOINT "', '" /proc "') if mounted else word for word in self.commands["mount"]]
        (self.dir / "host").mkdir(exist_ok=True)
        return run(*command, *connection, "--", "echo", *options, env=self.env).split()

    def run_job(self, connection, verdict, status=0, index=0):
        """Runs one pod of the mkfs Job, on a disk with reservations whose test ends as given."""
        (self.dir / "etcfsctl").write_text(f"""#!/bin/sh
            case $1 in
              reservations) echo '{{"supported": true}}' ;;
              qualify) echo '{json.dumps({"fence_agent": verdict})}'; exit {status} ;;
              *) exec {bin_dir()}/etcfsctl "$@" ;;
            esac""")
        (self.dir / "etcfsctl").chmod(0o755)
        return run(*self.commands["mkfs"], *connection, env=self.env | {
            "PATH": f"{self.dir}:{self.env['PATH']}", "QUALIFY": "yes", "JOB_COMPLETION_INDEX": str(index)})

    def test_auto_follows_the_verdict_that_mkfs_has_recorded(self):
        etcd = self.start_etcd()
        for name, verdict, status, agent in (("a", "pr", 0, "pr"), ("b", "none", 0, "none"), ("c", None, 3, "none")):
            with self.subTest(verdict):
                self.disk.write_bytes(b"")
                os.truncate(self.disk, 128 << 20)
                connection, expected = [*etcd, f"--fs={name}"], ["x", f"--fence-agent={agent}", "y"]
                self.run_job(connection, verdict, status)
                self.assertEqual(self.daemon_options(connection, "x", "--fence-agent=auto", "y"), expected)
                self.assertEqual(self.daemon_options([], "x", "--fence-agent=auto", "y", mounted=True), expected)
                self.assertEqual(self.daemon_options(connection, "--fence-agent=command:/a"),
                                 ["--fence-agent=command:/a"])

    def test_an_existing_filesystem_gets_no_agent_by_an_upgrade(self):
        connection = [*self.start_etcd(), "--fs=a"]
        run(bin_dir() / "etcfsctl", "mkfs", *connection, "--device", self.disk)
        self.assertIn("nothing was changed", self.run_job(connection, "pr"))
        for mounted in (True, False):
            self.assertEqual(self.daemon_options(connection, "--fence-agent=auto", mounted=mounted),
                             ["--fence-agent=none"])

    def test_only_the_first_pod_formats_and_only_a_suitable_disk(self):
        connection = [*self.start_etcd(), "--fs=a"]
        self.assertIn("first pod formats", self.run_job(connection, "pr", index=1))
        with self.assertRaisesRegex(Failed, "unsuitable"):
            self.run_job(connection, None, status=1)
        self.assertFalse(any(self.identity()))

    def test_a_disk_without_reservations_needs_no_second_pod(self):
        connection = [*self.start_etcd(), "--fs=a"]
        self.assertNotIn("verdict", run(*self.commands["mkfs"], *connection, env=self.env | {"QUALIFY": "yes"}))
        self.assertEqual(self.daemon_options(connection, "--fence-agent=auto"), ["--fence-agent=none"])

    def test_a_takeover_does_not_wait(self):
        output = run(*self.commands["mount"], "--", "echo", "started", env=self.env | {"MOUNTPOINT": "/proc"})
        self.assertEqual(output, "started\n")

    def test_only_a_daemon_with_a_peer_channel_gets_the_address(self):
        daemon, env = self.dir / "daemon", self.env | {"MOUNTPOINT": "/proc", "PEER_ADDRESS": "fd00::1"}
        for show_help, output in (("etcfs --help", "a --peer-address=fd00::1\n"), ("echo --node", "a\n")):
            daemon.write_text(f'#!/bin/sh\nif [ "$1" = --help ]; then {show_help}; else echo "$@"; fi\n')
            daemon.chmod(0o755)
            self.assertEqual(run(*self.commands["mount"], "--", daemon, "a", env=env), output)

    def test_unmount_succeeds_only_when_the_daemonset_is_gone(self):
        statuses, requests = [500, 200, 404], []

        def reply(request):
            requests.append((request.command, request.path, request.headers["Authorization"]))
            return statuses.pop(0) if statuses else 200, {}

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.server / "tls.crt", self.server / "tls.key")
        (self.client / "token").write_text("t")
        self.env |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(self.serve(reply, tls))}
        run(*self.commands["unmount"], self.client, "/ds", "60", env=self.env)
        self.assertEqual(requests, [("DELETE", "/ds?propagationPolicy=Foreground", "Bearer t")] * 3)
        with self.assertRaisesRegex(Failed, "mount pods remain"):
            run(*self.commands["unmount"], self.client, "/ds", "2", env=self.env)


if __name__ == "__main__":
    unittest.main()
