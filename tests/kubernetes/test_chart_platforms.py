#!/usr/bin/env python3
"""Tests what the chart gives to other platforms, sidecars and versions of etcd. Needs helm and etcd in PATH."""

import re
import shutil
import unittest

from test_chart import CHART, DISK, EVERYTHING, RESTORE, ChartTest, pods, run
from testbed import REPO

OPENSHIFT, GKE = "--api-versions=security.openshift.io/v1", "--api-versions=networking.gke.io/v1"
EXTERNAL = {"etcd": {"endpoints": ["e"], "clientSecret": "s"}, "controller": {"enabled": False}}


class Admission(ChartTest):
    def test_each_platform_is_detected_unless_a_value_decides(self):
        quota, scc = {"ResourceQuota/a-priority"}, {"Role/a-scc", "RoleBinding/a-scc"}
        plain = self.render({}).keys()
        self.assertFalse(plain & (quota | scc))
        for values, options, added in (({}, [GKE], quota), ({}, [OPENSHIFT], scc),
                                       (None, [GKE, OPENSHIFT], quota | scc),
                                       ({"priorityQuota": True}, [], quota), ({"privilegedSCC": True}, [], scc),
                                       ({"priorityQuota": False, "privilegedSCC": False}, [GKE, OPENSHIFT], set())):
            with self.subTest(values=values, options=options):
                self.assertEqual(self.render({"admission": values}, *options).keys() - plain, added)

    def test_the_quota_covers_every_class_and_limits_nothing(self):
        objects = self.render({"csi": {"priorityClassName": "own"}, "controller": {"priorityClassName": ""}}, GKE)
        self.assertEqual(objects["ResourceQuota/a-priority"]["spec"], {"scopeSelector": {"matchExpressions": [{
            "scopeName": "PriorityClass", "operator": "In",
            "values": ["system-node-critical", "own", "system-cluster-critical"]}]}})

    def test_every_pod_has_an_account_of_the_release_that_may_use_the_scc(self):
        for values in (EVERYTHING, RESTORE, EXTERNAL):
            with self.subTest(values):
                objects = self.render(values, OPENSHIFT)
                used = {pod["serviceAccountName"] for pod in pods(objects).values()}
                self.assertEqual({name for name in objects if name.startswith("ServiceAccount/")},
                                 {f"ServiceAccount/{name}" for name in used})
                self.assertCountEqual(objects["RoleBinding/a-scc"]["subjects"],
                                      [{"kind": "ServiceAccount", "name": name, "namespace": "ns"} for name in used])

    def test_only_the_mounts_account_has_the_annotations(self):
        objects = self.render(EVERYTHING | {"mount": {"serviceAccountAnnotations": {"role": "fence"}}})
        self.assertEqual([name for name, o in objects.items() if "role" in o["metadata"].get("annotations", {})],
                         ["ServiceAccount/a-mount"])

    def test_selinux_confines_no_container_that_has_a_host_path(self):
        def confined(values):
            return [container["name"] for pod in pods(self.render(EVERYTHING | {"csi": values})).values()
                    for container in pod["containers"] + pod.get("initContainers", [])
                    if {mount["name"] for mount in container.get("volumeMounts", [])}
                    & {volume["name"] for volume in pod.get("volumes", []) if "hostPath" in volume}
                    and not container["securityContext"].get("privileged")
                    and container["securityContext"].get("seLinuxOptions") != {"type": "spc_t"}]

        self.assertEqual([confined({}), confined({"keeperSELinuxType": None}), confined({"keeperSELinuxType": ""})],
                         [[], [], ["keeper"]])


class Clones(ChartTest):
    def test_a_clone_ends_within_one_call(self):
        driver, *sidecars = pods(self.render(EVERYTHING))["controller"]["containers"]
        self.assertNotRegex(str(driver["command"]), "--timeout")  # it would also limit clones
        self.assertEqual({c["name"]: word for c in sidecars for word in c["args"] if "timeout" in word},
                         {"provisioner": "--timeout=30m", "resizer": "--timeout=60s", "snapshotter": "--timeout=60s"})

    def test_the_provisioner_can_protect_a_snapshot(self):
        objects = self.render(EVERYTHING)
        version = re.search(r"csi-provisioner:v(\d+)\.(\d+)", str(pods(objects)["controller"])).groups()
        self.assertGreaterEqual(tuple(map(int, version)), (6, 3))
        self.assertEqual([rule["verbs"] for rule in objects["ClusterRole/a.csi.etcfs.io"]["rules"]
                          if rule["resources"] == ["volumesnapshots"]], [["get", "list", "watch", "update"]])


class Etcd(ChartTest):
    def command(self, **bundled):
        return pods(self.render({"etcd": {"bundled": bundled}}))["etcd"]["containers"][0]["command"]

    def test_the_flags_suit_the_version(self):
        old, new = "--experimental-peer-skip-client-san-verification", "--peer-skip-client-san-verification"
        for bundled, flag in (({}, old), ({"version": None}, old), ({"version": "3.6"}, old), ({"version": 3.7}, new),
                              ({"version": "v3.10.1"}, new), ({"image": "host:5000/etcd:v3.6.9"}, old),
                              ({"image": f"etcd:v3.7.1@sha256:{'0' * 64}"}, new), ({"image": "etcd:3.7.0-0"}, new),
                              ({"image": "10.3.7.1:5000/etcfs:0.3.7"}, old),
                              ({"image": "own:3.7.0", "version": "3.5"}, old)):
            with self.subTest(bundled):
                self.assertEqual([word for word in self.command(**bundled) if "-san-" in word], [flag])
        for version, flags in (("3.4.42", ["--experimental-corrupt-check-time=12h", old]),
                               ("3.5", ["--experimental-compact-hash-check-enabled", old]),
                               ("3.6", ["--feature-gates=CompactHashCheck=true", old]),
                               ("3.7", ["--feature-gates=CompactHashCheck=true", new])):
            self.assertEqual([word for word in self.command(version=version)
                              if re.search("experimental|[cC]heck|-san-", word)], flags)

    def test_the_default_version_is_that_of_the_image(self):
        self.assertEqual(re.search(r'default "(3\.\d+)"', (CHART / "templates/etcd.yaml").read_text())[1],
                         re.search(r"ETCFS_ETCD_VERSION:-(.*)}", (REPO / "packaging/fetch-etcd").read_text())[1])

    def test_the_etcd_in_path_knows_the_flags(self):
        version = run("etcd", "--version").split()[2]
        command = [word.replace("$(POD_NAME)", "a-etcd-0") for word in self.command(version=version)]
        self.assertIn(version, run(*command, "--version"))

    def test_the_quota_can_rise_without_a_cluster(self):
        objects = self.render({"etcd": {"quotaGiB": 4, "bundled": {"enlargedTo": "16Gi"}}})
        self.assertIn(f"--quota-backend-bytes={4 << 30}", pods(objects)["etcd"]["containers"][0]["command"])
        claims = [o["StatefulSet/a-etcd"]["spec"]["volumeClaimTemplates"] for o in (objects, self.render({}))]
        self.assertEqual(*claims)

    def test_the_notes_warn_of_too_little_memory(self):
        chart = shutil.copytree(CHART, self.dir / "chart")  # `helm template` omits the notes
        (chart / "templates/NOTES.txt").rename(chart / "notes")
        (chart / "templates/notes.yaml").write_text('notes: {{ tpl (.Files.Get "notes") . | toJson }}')
        for resources, warns in (({}, True), (None, True), ({"requests": {"memory": "7Gi"}}, True),
                                 ({"requests": {"memory": "8Gi"}}, False), ({"requests": {"memory": "8192Mi"}}, False),
                                 ({"requests": {"memory": 8 << 30}}, False),
                                 ({"requests": None, "limits": {"memory": "8Gi"}}, False)):
            with self.subTest(resources):
                text = self.helm("template", "a", chart, values=DISK | {"etcd": {"bundled": {"resources": resources}}})
                self.assertEqual("requests.memory=8Gi" in text, warns)


if __name__ == "__main__":
    unittest.main()
