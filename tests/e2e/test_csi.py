#!/usr/bin/python3
"""Every call of etcfs-csi, over its socket and on real mounts. Needs Debian's Python for python3-grpcio."""

import contextlib
import fcntl
import itertools
import json
import os
import pathlib
import signal
import tempfile
import time

import testbed
from testbed import mounts_under, run, wait_for
from testbed.csi_driver import PROGRAM, Client, Driver, forbid_mount_setattr, grpc
from testbed.linux_calls import outcome

DRIVER = "csi.etcfs.io"
KIB4, MIB = 4096, 1 << 20
BLOCK = {"block": {}, "access_mode": {"mode": "MULTI_NODE_MULTI_WRITER"}}
RESTRICTIONS = os.ST_RDONLY | os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC


def capability(*flags, mode="MULTI_NODE_MULTI_WRITER", fs_type=""):
    return {"mount": {"mount_flags": flags, "fs_type": fs_type}, "access_mode": {"mode": mode}}


def size(required, limit=0):
    return {"required_bytes": required, "limit_bytes": limit}


def from_snapshot(snapshot):
    return {"snapshot": {"snapshot_id": snapshot}}


def from_volume(volume):
    return {"volume": {"volume_id": volume}}


def ownership(path):
    status = path.stat()
    return status.st_mode & 0o7777, status.st_uid, status.st_gid


class CsiCase(testbed.Case):
    nodes = ("a", "b")
    mount_args = ("--ttl", "20")  # a stopped node must not be fenced

    def setUp(self):
        run(["mount", "--make-rshared", "/"])  # of this test's own namespace
        self.kubelet = pathlib.Path(tempfile.mkdtemp(dir=self.bed.dir, prefix=""))
        (self.kubelet / "pods").mkdir()
        self.addCleanup(self.unmount_targets)
        self.csi = self.driver(self.a)
        self.name = self.id().rpartition(".")[2]

    def unmount_targets(self):
        for point, _, _ in mounts_under(self.kubelet):
            testbed.libc.umount2(os.fsencode(point), testbed.MNT_DETACH)

    def driver(self, *args, **options):
        driver = Driver(self.bed, *args, **options)
        self.addCleanup(driver.stop)
        return driver

    def target(self, volume="", driver=DRIVER):
        """A new target path, prepared as kubelet does."""
        directory = pathlib.Path(tempfile.mkdtemp(dir=self.kubelet / "pods"), "volumes/kubernetes.io~csi/p v")
        directory.mkdir(parents=True)
        (directory / "vol_data.json").write_text(json.dumps({"driverName": driver, "volumeHandle": volume}))
        return directory / "mount"

    @contextlib.contextmanager
    def fails(self, code, message=""):
        with self.assertRaises(grpc.RpcError) as caught:
            yield
        self.assertEqual(code, caught.exception.code().name, caught.exception.details())
        self.assertIn(message, caught.exception.details())

    def create(self, **fields):
        defaults = {"name": self.name, "volume_capabilities": [capability()]}
        return self.csi.call("CreateVolume", **defaults | fields).volume

    def delete(self, volume):
        self.csi.call("DeleteVolume", volume_id=volume)

    def listed(self):
        return {entry.volume.volume_id: entry.volume.capacity_bytes for entry in self.csi.call("ListVolumes").entries}

    def expand(self, *capacity, volume=None, **fields):
        return self.csi.call("ControllerExpandVolume", volume_id=volume or self.name, capacity_range=size(*capacity),
                             **fields).capacity_bytes

    def snapshot(self, name=None, volume=None, **fields):
        return self.csi.call("CreateSnapshot", name=name or self.name, source_volume_id=volume or self.name,
                             **fields).snapshot

    def snapshots(self, **fields):
        return [entry.snapshot for entry in self.csi.call("ListSnapshots", **fields).entries]

    def ctl(self, *args):
        return run([testbed.bin_dir() / "etcfsctl", *args]).stdout

    @contextlib.contextmanager
    def stopped(self, node):
        self.bed.signal(node, signal.SIGSTOP)
        try:
            status = pathlib.Path(f"/proc/{self.bed.serving(node)}/stat")
            wait_for("the node to stop", lambda: ") T " in status.read_text())
            yield
        finally:
            self.bed.signal(node, signal.SIGCONT)

    def publish(self, volume, target=None, access=capability(), **fields):
        target = target or self.target(volume)
        self.csi.call("NodePublishVolume", volume_id=volume, target_path=str(target), volume_capability=access,
                      **fields)
        return target

    def unpublish(self, target):
        self.csi.call("NodeUnpublishVolume", volume_id=self.name, target_path=str(target))
        self.assertEqual(([], False), (mounts_under(target), os.path.lexists(target)))

    def stats(self, volume, target, **fields):
        return self.csi.call("NodeGetVolumeStats", volume_id=volume, volume_path=str(target), **fields)

    def assert_abnormal(self, target, message, **fields):
        condition = self.stats(self.name, target, **fields).volume_condition
        self.assertTrue(condition.abnormal)
        self.assertIn(message, condition.message)


class Process(CsiCase):
    def test_identity_and_capabilities(self):
        info = self.csi.call("GetPluginInfo")
        version = run([testbed.bin_dir() / "etcfs", "--version"]).stdout.split()[1]
        self.assertEqual((DRIVER, version), (info.name, info.vendor_version))
        self.assertTrue(self.csi.call("Probe").ready.value)
        self.assertEqual([(1, 0), (0, 1)], [(entry.service.type, entry.volume_expansion.type)
                                            for entry in self.csi.call("GetPluginCapabilities").capabilities])
        for method, types in (("ControllerGetCapabilities", [1, 3, 4, 5, 6, 7, 9, 13]),
                              ("NodeGetCapabilities", [2, 4, 5])):
            self.assertEqual(types, [entry.rpc.type for entry in self.csi.call(method).capabilities])
        self.assertEqual(os.uname().nodename, self.csi.call("NodeGetInfo").node_id)
        with self.fails("UNIMPLEMENTED"):
            self.csi.channel.unary_unary("/csi.v1.Node/NodeStageVolume")(b"")

    def test_required_fields(self):
        volume, path, access = {"volume_id": "v"}, str(self.target()), {"volume_capabilities": [capability()]}
        for method, fields in {
            "CreateVolume": {"name": "v"} | access,
            "DeleteVolume": volume,
            "CreateSnapshot": {"name": "s", "source_volume_id": "v"},
            "DeleteSnapshot": {"snapshot_id": "s"},
            "ControllerExpandVolume": volume | {"capacity_range": size(1)},
            "ValidateVolumeCapabilities": volume | access,
            "NodePublishVolume": volume | {"target_path": path, "volume_capability": capability()},
            "NodeUnpublishVolume": volume | {"target_path": path},
            "NodeGetVolumeStats": volume | {"volume_path": path},
        }.items():
            for missing in fields:
                with self.subTest(method, missing=missing), self.fails("INVALID_ARGUMENT", "is required"):
                    self.csi.call(method, **fields | {missing: None})

    def test_command_line(self):
        file = self.kubelet / "file"
        file.write_text("kept")
        for status, message, *args in (
                (0, "", "--probe", "--endpoint", self.csi.socket), (1, "not answer", "--probe", "--endpoint", file),
                (1, "not a socket", "--endpoint", file), (1, "107 bytes", "--endpoint", self.kubelet / ("x" * 99)),
                (2, "is required"), (2, "Unix socket", "--endpoint", "tcp://name"),
                *((2, option, "--endpoint", file, option, "a/b")
                  for option in ("--driver-name", "--timeout", "--topology", "--log-level", "--unknown"))):
            result = run([PROGRAM, "--mountpoint", self.a, *args], check=False)
            self.assertEqual(status, result.returncode, result.stdout)
            self.assertIn(message, result.stdout)
        self.assertEqual("kept", file.read_text())
        self.assertEqual((0o600, 0, 0), ownership(self.csi.socket))

    def test_secrets_stay_out_of_the_log(self):
        secrets = b"\x2a\x0c\x0a\x01k\x12\x07hunter2"  # field 5: {"k": "hunter2"}
        self.create(extra_bytes=secrets)
        self.publish(self.name, volume_context={"csi.storage.k8s.io/serviceAccount.tokens": "hunter2"})
        with self.fails("INVALID_ARGUMENT", "'password'"):
            self.create(extra_bytes=secrets, volume_capabilities=[capability("password=hunter2")])
        self.assertIn("'password'", self.csi.log.read_text())
        self.assertNotIn("hunter2", self.csi.log.read_text())

    def test_registration_of_overlapping_instances(self):
        registry, socket = self.kubelet / "plugins_registry", self.kubelet / f"plugins/{DRIVER}/csi.sock"

        def register(name, accepted=True):
            driver = self.driver(self.a, "--kubelet-dir", self.kubelet, "--node-id", name)
            kubelet = Client(registry / f"{DRIVER}-reg.sock")
            info = kubelet.call("GetInfo")
            self.assertEqual(("CSIPlugin", DRIVER, str(socket), ["1.0.0"]),
                             (info.type, info.name, info.endpoint, info.supported_versions))
            self.assertTrue(serves(name))
            self.assertFalse(driver.ready.exists())
            kubelet.call("NotifyRegistrationStatus", plugin_registered=accepted)
            kubelet.channel.close()
            wait_for("the ready file", lambda: driver.ready.exists() == accepted)
            return driver

        def serves(name):
            client = Client(socket)
            with client.channel:
                reply = client.start("NodeGetInfo")
                return not reply.exception() and reply.result().node_id == name

        old, new = register("old"), register("new")
        self.assertEqual((0, False), (old.stop(), old.ready.exists()))
        self.assertTrue(serves("new"))
        register("killed").process.kill()
        wait_for("the new driver", lambda: serves("new"))
        self.assertEqual(1, register("refused", accepted=False).process.wait(30))
        wait_for("the new driver", lambda: serves("new"))
        self.assertEqual(0, new.stop())
        self.assertEqual([], os.listdir(registry) + os.listdir(socket.parent))


class AnyVolume:
    """Holds for EtcFS volumes and for plain directories."""

    def test_controllers_race(self):
        drivers = {1: self.csi, 2: self.driver(self.b)}
        for name in (f"race-{i}" for i in range(8)):
            calls = {n: driver.start("CreateVolume", name=name, capacity_range=size(n * KIB4, n * KIB4),
                                     volume_capabilities=[capability()]) for n, driver in drivers.items()}
            self.assertCountEqual(["OK", "ALREADY_EXISTS"], [call.code().name for call in calls.values()])
            self.assertEqual("OK", calls[self.listed()[name] // KIB4].code().name)
            for call in [driver.start("ControllerExpandVolume", volume_id=name, capacity_range=size(n * MIB))
                         for n, driver in drivers.items()]:
                call.result()
            self.assertEqual(2 * MIB, self.listed()[name])
            for call in [driver.start("DeleteVolume", volume_id=name) for driver in drivers.values()]:
                call.result()
            self.assertFalse((self.a / name).exists())
        self.assertEqual([], os.listdir(self.a / ".etcfs-csi/staging"))

    def test_only_its_own_volumes_are_deleted(self):
        volume = self.a / self.create(parameters={"uid": "12"}).volume_id
        (volume / "inner").mkdir()
        (self.a / "plain-file").touch()
        run(["cp", "-a", volume, self.a / "copy"])
        for name in ("copy", f"{self.name}/inner"):
            with self.fails("FAILED_PRECONDITION", "static"):
                self.delete(name)
        for name in ("copy", "plain-file"):
            with self.fails("ALREADY_EXISTS", "did not create"):
                self.create(name=name)
            self.assertNotIn(name, self.listed())
        self.publish(f"{self.name}/inner")
        with self.fails("FAILED_PRECONDITION", "still published"):
            self.delete(self.name)

    def test_expand(self):
        self.create(capacity_range=size(10))
        self.assertEqual([2**40] * 3, [self.expand(wanted) for wanted in (2**40, 2**40, 20)])
        with self.fails("OUT_OF_RANGE", "cannot shrink"):
            self.expand(20, 20)
        with self.fails("INVALID_ARGUMENT"):
            self.expand(2**41, volume_capability=BLOCK)
        with self.fails("NOT_FOUND"):
            self.expand(1, volume="missing")
        (self.a / "static").mkdir()
        self.assertEqual(5, self.expand(5, volume="static"))
        self.assertEqual([2**40, None], [self.listed().get(name) for name in (self.name, "static")])


class Controller(AnyVolume, CsiCase):
    def test_create(self):
        parameters = {"mode": "2750", "uid": "12", "gid": "34", "csi.storage.k8s.io/pvc/name": "claim"}
        for capacity in (size(1000), size(1000), size(10, 5000), None):
            volume = self.create(capacity_range=capacity, parameters=parameters)
            self.assertEqual((self.name, KIB4), (volume.volume_id, volume.capacity_bytes))
        self.assertEqual((0o2750, 12, 34), ownership(self.b / self.name))
        for change in ({"capacity_range": size(4097)}, {"capacity_range": size(0, 999)}, {"parameters": {}}):
            with self.fails("ALREADY_EXISTS"):
                self.create(**{"parameters": parameters} | change)

    def test_refused_creations(self):
        for fields in ({"capacity_range": size(-1)}, {"volume_content_source": {}}, {"mutable_parameters": {"a": "b"}},
                       *({"volume_capabilities": [capability(), other]}
                         for other in (BLOCK, {"mount": {}}, capability(fs_type="ext4"), capability(mode=99))),
                       *({"parameters": dict([item])} for item in
                         (("mode", "8"), ("mode", "17777"), ("uid", "-1"), ("gid", "4294967295"), ("path", "/"),
                          ("inodes", "0"), ("inodes", "1M"), ("overwrite", "yes")))):
            with self.subTest(fields), self.fails("INVALID_ARGUMENT"):
                self.create(**fields)
        with self.fails("OUT_OF_RANGE"):
            self.create(capacity_range=size(2, 1))
        self.assertFalse((self.a / self.name).exists())

    def test_names_of_any_shape(self):
        names = ["..", "../x", "a/b", "a_b", "a b", "a\nb", "a\0b", ".etcfs-csi", "-r", "ü" * 64, "x" * 128, "x" * 999]
        ids = [self.create(name=name).volume_id for name in names]
        ids.append(self.create(name=ids[0]).volume_id)
        self.assertEqual(len(ids), len(set(ids) & set(os.listdir(self.a)) & set(self.listed())))
        for volume in ids:
            self.assertRegex(volume, r"(?a)\A\w[\w.+-]{0,127}\Z")
            self.assertEqual((0o777, 0, 0), ownership(self.a / volume))
            self.delete(volume)
        self.assertEqual(set(), set(ids) & set(os.listdir(self.a)))

    def test_validate(self):
        def validate(access, volume=self.name, **fields):
            return self.csi.call("ValidateVolumeCapabilities", volume_id=volume, volume_capabilities=[access], **fields)

        self.create()
        for mode in range(1, 8):
            self.assertEqual(mode, validate(capability(mode=mode)).confirmed.volume_capabilities[0].access_mode.mode)
        for word, reply in (("block", validate(BLOCK)), ("other", validate(capability(), parameters={"uid": "1"}))):
            self.assertFalse(reply.HasField("confirmed"))
            self.assertIn(word, reply.message)
        with self.fails("NOT_FOUND"):
            validate(capability(), "missing")

    def test_pages_survive_deletions(self):
        for i in range(5):
            self.create(name=f"page-{i}")
        expected, token = sorted(self.listed()), ""
        for start in range(0, len(expected), 2):
            page = self.csi.call("ListVolumes", max_entries=2, starting_token=token)
            self.assertEqual(expected[start:start + 2], [entry.volume.volume_id for entry in page.entries])
            self.delete(page.entries[-1].volume.volume_id)
            token = page.next_token
        self.assertEqual("", token)
        with self.fails("ABORTED"):
            self.csi.call("ListVolumes", starting_token="3")
        with self.fails("INVALID_ARGUMENT"):
            self.csi.call("ListVolumes", max_entries=-1)

    def test_capacity_and_topology(self):
        def capacity(**fields):
            return self.csi.call("GetCapacity", **fields).available_capacity

        self.csi = self.driver(self.a, "--topology", "disk=one")
        here, there = {"segments": {"disk": "one"}}, {"segments": {"disk": "two"}}
        wait_for("the capacity",
                 lambda: capacity(accessible_topology=here) == (s := os.statvfs(self.a)).f_bavail * s.f_frsize)
        self.assertEqual((0, 0), (capacity(accessible_topology=there), capacity(volume_capabilities=[BLOCK])))
        with self.fails("RESOURCE_EXHAUSTED"):
            self.create(accessibility_requirements={"requisite": [there]})
        [topology] = self.create(accessibility_requirements={"requisite": [there, here]}).accessible_topology
        self.assertEqual(here["segments"], dict(topology.segments))
        self.assertEqual(topology, self.csi.call("NodeGetInfo").accessible_topology)


class PlainDirectories(AnyVolume, CsiCase):
    """A filesystem without the feature `volumes`."""

    mkfs_args = ("--no-features",)

    def test_another_controller_finishes_a_deletion(self):
        state, volume = self.a / ".etcfs-csi", self.a / self.create().volume_id
        kept = self.a / self.create(name="kept").volume_id
        (kept / "file").write_text("kept")
        (volume / "link").symlink_to(kept)
        (volume / ("d/" * 70)).mkdir(parents=True)
        (volume / ("d/" * 70) / "file").write_text("deep")
        with open(self.b / ".etcfs-csi/purge.lock") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self.delete(self.name)
            self.delete(self.name)
            self.csi.stop()
            self.assertFalse(volume.exists())
            self.assertEqual(1, len(list(state.glob(f"trash/{self.name}~*"))))
        for name in ("abandoned", "recent"):
            (state / "staging" / name).mkdir()
        self.addCleanup((state / "staging/recent").rmdir)
        os.utime(state / "staging/abandoned", (0, 0))
        self.driver(self.b)
        wait_for("an empty trash", lambda: not os.listdir(state / "trash"))
        self.assertEqual((["recent"], "kept"), (os.listdir(state / "staging"), (kept / "file").read_text()))

    def test_the_attribute(self):
        volume = self.a / self.create(parameters={"uid": "12"}).volume_id
        [attribute] = os.listxattr(volume)
        self.assertIn("not permitted", run(["setfattr", "-x", attribute, volume], check=False, user=12).stdout)
        self.addCleanup(os.removexattr, volume, attribute)
        os.setxattr(volume, attribute, b"damaged")
        with self.fails("DATA_LOSS"):
            self.delete(self.name)
        self.assertEqual(0, self.listed()[self.name])

    def test_what_needs_the_feature_is_refused(self):
        self.assertEqual(1000, self.create(capacity_range=size(1000, 1000)).capacity_bytes)
        self.assertIn("not enforced", self.csi.log.read_text())
        (self.a / self.name / "file").write_bytes(bytes(MIB))
        with self.fails("FAILED_PRECONDITION", "plain directory"):
            self.snapshot()
        with self.fails("INVALID_ARGUMENT", "plain directory"):
            self.create(name="clone", volume_content_source=from_volume(self.name))
        with self.fails("FAILED_PRECONDITION", "etcfsctl upgrade"):
            self.create(name="clone", parameters={"inodes": "10"})
        self.assertEqual(([], False), (self.snapshots(), (self.a / "clone").exists()))


class Upgrade(CsiCase):
    nodes = ("a",)
    mkfs_args = ("--no-features",)

    def test_old_claims_stay_and_can_be_converted(self):
        for name in ("old", "converted"):
            self.create(name=name, capacity_range=size(1000))
            (self.a / name / "file").write_text(name)
        self.bed.ctl("upgrade")
        for name in ("old", "new"):
            self.create(name=name, capacity_range=size(1000))
        self.assertEqual(2000, self.expand(2000, volume="old"))
        with self.fails("FAILED_PRECONDITION", "plain directory"):
            self.snapshot(volume="old")

        (self.a / "converted").rename(self.a / "aside")  # as in docs/runbooks/upgrade.md
        self.ctl("volume", "create", self.a, "converted", "--size", "1M")
        run(["cp", "-a", f"{self.a}/aside/.", self.a / "converted"])
        self.assertEqual({"old": 2000, "new": KIB4, "converted": MIB}, self.listed())
        self.assertEqual(2 * MIB, self.expand(2 * MIB, volume="converted"))
        self.create(name="clone", volume_content_source=from_snapshot(self.snapshot(volume="converted").snapshot_id))
        for name in ("old", "new", "converted"):
            self.delete(name)
        self.assertEqual([".etcfs-csi", "aside", "clone"], sorted(os.listdir(self.a)))
        self.assertEqual("converted", (self.a / "clone/file").read_text())


class Limits(CsiCase):
    def test_size_and_inodes_are_enforced_on_both_nodes(self):
        def usage():
            return [(u.total, u.used) for u in self.stats(self.name, target).usage]

        self.create(capacity_range=size(MIB), parameters={"inodes": "3"})
        target, other = self.publish(self.name), self.b / self.name
        (target / "first").write_bytes(bytes(MIB))
        self.assertEqual("EDQUOT", outcome((other / "second").write_bytes, b"x"))
        self.assertEqual("EDQUOT", outcome((target / "third").touch))
        self.assertEqual(2 * MIB, self.expand(2 * MIB - 1))
        (other / "second").write_bytes(bytes(MIB))
        self.assertEqual("EDQUOT", outcome((target / "first").write_bytes, bytes(2 * MIB)))
        (target / "first").write_bytes(bytes(MIB))
        testbed.syncfs(other)
        wait_for("the usage", lambda: usage() == [(2 * MIB, 2 * MIB), (3, 3)])

    def test_a_storage_class_chooses_the_overwrite_mode(self):
        for _ in range(2):
            self.create(parameters={"overwrite": "in-place"})
        listed = testbed.run([testbed.bin_dir() / "etcfsctl", "volume", "list", self.b, self.name]).stdout
        self.assertIn("(overwrite in-place)", listed)
        with self.fails("ALREADY_EXISTS"):
            self.create(parameters={"overwrite": "redirect"})

    def test_sizes_are_whole_blocks(self):
        for wanted, expected in ((size(1), KIB4), (size(0, 2 * KIB4 - 1), KIB4), (size(2**61), 2**61), (None, 0)):
            self.assertEqual(expected, self.create(name=f"blocks-{wanted}", capacity_range=wanted).capacity_bytes)
        self.assertEqual(1, self.expand(1, volume="blocks-None"))
        (self.a / "blocks-None/file").write_bytes(bytes(MIB))
        for wanted in (size(1, 1), size(0, 1), size(2**62), size(2**63 - 1)):
            with self.subTest(wanted), self.fails("OUT_OF_RANGE"):
                self.create(capacity_range=wanted)


class Snapshots(CsiCase):
    def setUp(self):
        super().setUp()
        self.create(capacity_range=size(2 * MIB), parameters={"mode": "750", "uid": "12"})
        self.data = os.urandom(MIB + 1)
        (self.b / self.name / "file").write_bytes(self.data)  # on the other node, and without fsync

    def clone(self, source, name="clone", **fields):
        return self.create(name=f"{self.name}-{name}", volume_content_source=source, **fields)

    def test_a_snapshot_outlives_its_volume_and_a_clone_its_snapshot(self):
        before = int(time.time())
        snapshot = self.snapshot()
        self.assertEqual((self.name, 2 * MIB, True),
                         (snapshot.source_volume_id, snapshot.size_bytes, snapshot.ready_to_use))
        self.assertTrue(before - 1 <= snapshot.creation_time.seconds <= time.time())
        target = self.publish(self.name)
        (target / "file").write_text("later")
        self.assertEqual(["file"], os.listdir(target))
        self.assertEqual(self.data, (target / ".snapshots" / self.name / "file").read_bytes())
        self.unpublish(target)
        self.delete(self.name)
        self.assertEqual([snapshot] * 2, [self.snapshot(), *self.snapshots(source_volume_id=self.name)])

        source = from_snapshot(snapshot.snapshot_id)
        clone = self.clone(source, capacity_range=size(4 * MIB))
        self.assertEqual((4 * MIB, snapshot.snapshot_id),
                         (clone.capacity_bytes, clone.content_source.snapshot.snapshot_id))
        for _ in range(2):
            self.csi.call("DeleteSnapshot", snapshot_id=snapshot.snapshot_id)
        self.assertEqual([], self.snapshots(snapshot_id=snapshot.snapshot_id))
        self.assertEqual(clone, self.clone(source, capacity_range=size(4 * MIB)))
        with self.fails("NOT_FOUND"):
            self.clone(source, "late")
        self.assertEqual(self.data, (self.b / clone.volume_id / "file").read_bytes())
        self.assertEqual((0o750, 12, 0), ownership(self.b / clone.volume_id))

    def test_a_hold_refuses_the_deletion(self):
        snapshot = self.snapshot()
        volume = self.a / self.name
        for path in (volume, volume / ".snapshots" / self.name):
            self.ctl("hold", "place", path, "audit")
        with self.fails("FAILED_PRECONDITION", "is protected by the hold 'audit'"):
            self.delete(self.name)
        with self.fails("FAILED_PRECONDITION", "is protected by the hold 'audit'"):
            self.csi.call("DeleteSnapshot", snapshot_id=snapshot.snapshot_id)
        for path in (volume, volume / ".snapshots" / self.name):
            self.assertEqual(self.data, (path / "file").read_bytes())
            self.ctl("hold", "release", path, "audit")
        self.csi.call("DeleteSnapshot", snapshot_id=snapshot.snapshot_id)
        self.delete(self.name)
        self.assertEqual(([], False), (self.snapshots(snapshot_id=snapshot.snapshot_id), volume.exists()))

    def test_the_handles_survive_a_rollback(self):
        snapshot, target = self.snapshot(), self.publish(self.name)
        (target / "file").write_text("later")
        self.ctl("volume", "rollback", self.b / self.name, self.name, "--keep-as", "kept")
        self.assertRaisesRegex(OSError, "Stale file handle", (target / "file").read_bytes)
        self.assert_abnormal(target, "")
        self.publish(self.name, target)
        self.assertEqual(self.data, (target / "file").read_bytes())
        self.assertEqual([self.name] * 2, [s.source_volume_id for s in self.snapshots(source_volume_id=self.name)])
        self.assertEqual((snapshot, 4 * MIB), (self.snapshot(), self.expand(4 * MIB)))
        self.ctl("snapshot", "remove", self.a / self.name, "kept")
        self.unpublish(target)
        self.delete(self.name)
        self.assertFalse((self.b / self.name).exists())

    def test_only_force_renames_the_volume_of_a_claim(self):
        refused = run([testbed.bin_dir() / "etcfsctl", "volume", "rename", self.b / self.name, "moved"], check=False)
        self.assertEqual((1, False), (refused.returncode, (self.b / "moved").exists()))
        self.assertIn("Kubernetes has created this volume", refused.stdout)
        self.ctl("volume", "rename", self.b / self.name, "moved", "--force")
        self.ctl("volume", "rename", self.b / "moved", self.name, "--force")
        self.assertEqual(self.data, (self.publish(self.name) / "file").read_bytes())

    def test_clone_of_a_volume(self):
        clone = self.clone(from_volume(self.name))
        self.assertEqual((2 * MIB, self.name), (clone.capacity_bytes, clone.content_source.volume.volume_id))
        self.assertIn(clone, [entry.volume for entry in self.csi.call("ListVolumes").entries])
        self.assertEqual([], self.snapshots(source_volume_id=self.name))
        wait_for("the snapshot to go", lambda: not os.listdir(self.a / self.name / ".snapshots"))
        second = self.clone(from_volume(clone.volume_id), "second")
        (self.b / clone.volume_id / "file").write_text("changed")
        self.assertEqual(self.data, (self.a / self.name / "file").read_bytes())
        for volume in (self.name, clone.volume_id):
            self.delete(volume)
        self.assertEqual(self.data, (self.publish(second.volume_id) / "file").read_bytes())
        self.assertEqual("EDQUOT", outcome((self.b / second.volume_id / "more").write_bytes, bytes(2 * MIB)))

    def test_refused_clones(self):
        snapshot = self.snapshot().snapshot_id
        for source in (from_snapshot(snapshot), from_volume(self.name)):
            for wanted in (size(2 * MIB - KIB4), size(0, MIB)):
                with self.fails("OUT_OF_RANGE", "smaller than its source"):
                    self.clone(source, capacity_range=wanted)
            with self.fails("INVALID_ARGUMENT", "2 inodes"):
                self.clone(source, parameters={"inodes": "1"})
        for source in (from_volume("missing"), from_volume(".."), *map(from_snapshot, (
                "missing", "0", snapshot + "x", snapshot.partition("-")[0], "9" * 30))):
            with self.subTest(source), self.fails("NOT_FOUND"):
                self.clone(source)
        (self.a / self.name / "inner").mkdir()
        with self.fails("INVALID_ARGUMENT", "static"):
            self.clone(from_volume(f"{self.name}/inner"))
        self.clone(from_snapshot(snapshot))
        for source in (None, from_volume(self.name)):
            with self.fails("ALREADY_EXISTS", "another content source"):
                self.clone(source)

    def test_refused_snapshots(self):
        other = self.create(name=f"{self.name}-other").volume_id
        (self.a / other / "inner").mkdir()
        for code, fields in (("NOT_FOUND", {"volume": "missing"}), ("INVALID_ARGUMENT", {"parameters": {"a": "b"}}),
                             ("FAILED_PRECONDITION", {"volume": f"{other}/inner"})):
            with self.fails(code):
                self.snapshot(**fields)
        snapshot = self.snapshot(parameters={"csi.storage.k8s.io/volumesnapshot/name": "x"})
        with self.fails("ALREADY_EXISTS"):
            self.snapshot(volume=other)
        for wrong in ("missing", "0", snapshot.snapshot_id[:-1]):
            self.csi.call("DeleteSnapshot", snapshot_id=wrong)
        self.assertEqual([snapshot], self.snapshots(snapshot_id=snapshot.snapshot_id))

    def test_snapshots_and_volumes_of_the_administrator(self):
        self.ctl("snapshot", "create", self.a / self.name, "by hand")
        [snapshot] = self.snapshots(source_volume_id=self.name)
        clone = self.clone(from_snapshot(snapshot.snapshot_id))
        self.assertEqual(self.data, (self.a / clone.volume_id / "file").read_bytes())
        with self.fails("FAILED_PRECONDITION", "did not create"):
            self.csi.call("DeleteSnapshot", snapshot_id=snapshot.snapshot_id)

        (self.a / "teams").mkdir()
        self.ctl("volume", "create", self.a / "teams", "one", "--size", "1M")
        self.assertEqual(2 * MIB, self.expand(2 * MIB, volume="teams/one"))
        snapshot = self.snapshot(volume="teams/one")
        self.assertEqual(("teams/one", 2 * MIB), (snapshot.source_volume_id, snapshot.size_bytes))
        with self.fails("FAILED_PRECONDITION", "static"):
            self.delete("teams/one")

    def test_names_and_pages(self):
        names = ("..", "a/b\nü", "x" * 128, "x" * 127 + "y", "x" * 999)
        ids = sorted(self.snapshot(name).snapshot_id for name in names)
        self.assertEqual((5, 128), (len(set(ids)), max(map(len, ids))))
        token = ""
        for start in range(0, len(ids), 2):
            page = self.csi.call("ListSnapshots", source_volume_id=self.name, max_entries=2, starting_token=token)
            self.assertEqual(ids[start:start + 2], [entry.snapshot.snapshot_id for entry in page.entries])
            self.csi.call("DeleteSnapshot", snapshot_id=page.entries[-1].snapshot.snapshot_id)
            token = page.next_token
        self.assertEqual(("", ids[0:4:2]), (token, [s.snapshot_id for s in self.snapshots(source_volume_id=self.name)]))
        self.assertEqual([], self.snapshots(snapshot_id=ids[0], source_volume_id="other"))
        with self.fails("ABORTED"):
            self.snapshots(starting_token="3")

    def test_controllers_race(self):
        def on_both(method, *requests):
            calls = [driver.start(method, **fields) for driver, fields in zip(drivers, itertools.cycle(requests))]
            return sorted(call.code().name for call in calls)

        drivers, other = (self.csi, self.driver(self.b)), self.create(name=f"{self.name}-other").volume_id
        for name in (f"contested-{i}" for i in range(3)):
            self.assertEqual(["ALREADY_EXISTS", "OK"], on_both(
                "CreateSnapshot", *({"name": name, "source_volume_id": volume} for volume in (self.name, other))))
            self.assertEqual(["OK", "OK"], on_both(
                "CreateSnapshot", *({"name": f"{name}-{i}", "source_volume_id": other} for i in range(2))))
            [snapshot] = (s.snapshot_id for s in self.snapshots() if s.snapshot_id.endswith(name))
            self.assertEqual(["OK", "OK"], on_both("DeleteSnapshot", {"snapshot_id": snapshot}))
            self.assertEqual(["OK", "OK"], on_both("CreateVolume", {
                "name": name, "volume_capabilities": [capability()], "volume_content_source": from_volume(self.name)}))
            self.assertEqual(self.data, (self.b / name / "file").read_bytes())

    def test_retries_overlap_slow_and_interrupted_calls(self):
        patient, source = self.csi, from_volume(self.name)
        for name, interrupt in (("slow", lambda: None), ("daemon", lambda: self.bed.kill_serving("a")),
                                ("driver", lambda: self.csi.process.kill())):
            self.csi = self.driver(self.a, timeout="300ms")
            with self.stopped("b"):  # a snapshot waits for every node
                for code in ("UNAVAILABLE", "ABORTED"):
                    for call in (lambda: self.snapshot(f"{self.name}-{name}"), lambda: self.clone(source, name)):
                        with self.fails(code, "in progress"):
                            call()
                interrupt()
            self.csi = patient
            self.snapshot(f"{self.name}-{name}")
            self.assertEqual(self.data, (self.b / self.clone(source, name).volume_id / "file").read_bytes())
        wait_for("three snapshots", lambda: len(os.listdir(self.b / self.name / ".snapshots")) == 3)
        self.assertEqual(3, len(self.snapshots(source_volume_id=self.name)))

    def test_by_default_only_a_clone_waits_as_long_as_its_client(self):
        self.csi = self.driver(self.a, timeout=None)
        with self.stopped("a"):
            clone = self.csi.start("CreateVolume", name="awaited", volume_capabilities=[capability()],
                                   volume_content_source=from_volume(self.name))
            time.sleep(0.5)  # with the same limit, the clone would fail first
            with self.fails("UNAVAILABLE", "did not answer"):
                self.create(name="empty")
            self.assertFalse(clone.done())
        self.assertEqual(self.data, (self.b / clone.result().volume.volume_id / "file").read_bytes())


class Node(CsiCase):
    def setUp(self):
        super().setUp()
        self.create()

    def test_two_nodes_share_a_volume(self):
        first, on_a = self.publish(self.name), self.csi
        self.publish(self.name, f"{first}//")
        self.assertEqual(1, len(mounts_under(first)))
        self.csi = self.driver(self.b)
        second = self.publish(self.name)
        (first / "file").write_text("shared")
        self.assertEqual("shared", (second / "file").read_text())
        with self.fails("FAILED_PRECONDITION", "still published"):
            self.delete(self.name)
        self.unpublish(second)
        self.unpublish(second)
        self.assertEqual("shared", (first / "file").read_text())
        self.delete(self.name)
        self.csi = on_a
        self.assert_abnormal(first, "does not exist")
        self.create()
        self.assert_abnormal(first, "replaced")
        self.assertTrue(self.publish(self.name, first).samefile(self.a / self.name))
        self.unpublish(first)

    def test_flags_hold_on_the_host(self):
        inherited = os.statvfs(self.a).f_flag & RESTRICTIONS
        for self.csi in (self.csi, self.driver(self.a, preexec_fn=forbid_mount_setattr)):
            for expected, access, readonly in (
                    (inherited | os.ST_RDONLY, capability("rw"), True),
                    (inherited | os.ST_RDONLY, capability(mode="MULTI_NODE_READER_ONLY"), False),
                    (RESTRICTIONS, capability("ro,nosuid", "nodev", "noexec", "noatime"), False),
                    (0, capability("noexec,exec,suid,dev"), False)):
                target = self.publish(self.name, access=access, readonly=readonly)
                self.publish(self.name, target, access, readonly=readonly)
                self.assertEqual(expected, os.statvfs(target).f_flag & RESTRICTIONS)
                self.assertEqual("EROFS" if expected else 1, outcome((target / "file").write_text, "x"))
                self.assertEqual(1, len(mounts_under(target.parent)))
            run(["mount", "-t", "tmpfs", "none", target])
            self.assertEqual(1, len(mounts_under(self.a)))
        self.assertEqual(inherited, os.statvfs(self.a).f_flag & RESTRICTIONS)

    def test_conflicts(self):
        single = capability(mode="SINGLE_NODE_SINGLE_WRITER")
        target = self.publish(self.name, self.publish(self.name, access=single), single)
        for access in (single, BLOCK, capability("remount")):
            with self.fails("FAILED_PRECONDITION"):
                self.publish(self.name, access=access)
        with self.fails("ALREADY_EXISTS", "other options"):
            self.publish(self.name, target, readonly=True)
        with self.fails("ALREADY_EXISTS", "something else"):
            self.publish(self.create(name="other").volume_id, target)
        self.assertEqual(1, len(mounts_under(self.kubelet)))

    def test_static_volumes(self):
        volume = f"{self.name}/team ü"
        with self.fails("NOT_FOUND"):
            self.publish(volume)
        for attributes in ({"path": ".."}, {"create": "maybe"}, {"inodes": "9"}, {"overwrite": "redirect"},
                           {"csi.storage.k8s.io/ephemeral": "true"}):
            with self.fails("INVALID_ARGUMENT"):
                self.publish(volume, volume_context=attributes)
        for attributes in ({"create": "true", "mode": "770", "gid": "5"}, {"create": "true"}, {"create": ""}, {}):
            target = self.publish(volume, volume_context=attributes)
            self.assertTrue(target.samefile(self.a / volume))
            self.assertEqual((0o770, 0, 5), ownership(target))
        self.assertFalse(self.stats(volume, target).volume_condition.abnormal)
        self.assertEqual(["team ü"], os.listdir(self.a / self.name))

    def test_no_id_leads_outside(self):
        name, outside = self.name, self.kubelet / "outside"
        outside.mkdir()
        (self.a / "absolute").symlink_to(outside)
        (self.a / "relative").symlink_to(name)
        (self.a / "foreign").mkdir()
        run(["mount", "--bind", outside, self.a / "foreign"])
        self.addCleanup(run, ["umount", self.a / "foreign"])
        for volume in (".", "..", "../b", str(outside), f"{name}/..", f"{name}/", f"{name}\0x", ".etcfs-csi",
                       "./.etcfs-csi", ".etcfs-csi/trash", "absolute", "absolute/x", "relative", "foreign",
                       "foreign/x"):
            with self.subTest(volume), self.fails("NOT_FOUND"):
                self.publish(volume, volume_context={"create": "true"})
            self.delete(volume)
        self.assertEqual([], os.listdir(outside) + mounts_under(self.kubelet))
        self.assertIn(name, self.listed())

    def test_bad_targets(self):
        link, foreign, filled = self.target(), self.target(), self.target()
        (filled / "data").mkdir(parents=True)
        link.symlink_to(filled)
        run(["mount", "--mkdir", "-t", "tmpfs", "none", foreign])
        for code, *targets in (("INVALID_ARGUMENT", "relative", f"{filled}/../x", self.a, self.a / "x", self.a.parent),
                               ("FAILED_PRECONDITION", link, self.target() / "no-parent"), ("ALREADY_EXISTS", foreign)):
            for target in targets:
                with self.subTest(target), self.fails(code):
                    self.publish(self.name, target)
        for target in (foreign, filled, self.b):
            with self.fails("FAILED_PRECONDITION"):
                self.unpublish(target)
        self.assertEqual((["data"], 1), (os.listdir(filled), len(mounts_under(self.kubelet))))

    def test_stats(self):
        def matches_statvfs():
            s = os.statvfs(target)
            blocks = (s.f_blocks, s.f_blocks - s.f_bfree, s.f_bavail)
            return [(u.unit, u.total, u.used, u.available) for u in self.stats(self.name, target).usage] == [
                (1, *(count * s.f_frsize for count in blocks)), (2, s.f_files, s.f_files - s.f_ffree, s.f_ffree)]

        target = self.publish(self.name)
        wait_for("the usage", matches_statvfs)
        for volume, path in (("other", target), (self.name, target.parent), (self.name, "relative")):
            with self.fails("NOT_FOUND"):
                self.stats(volume, path)


class Outages(CsiCase):
    def test_a_bare_mount_point_is_never_used(self):
        bare = self.kubelet / "bare"
        self.csi = self.driver(bare)
        for command in (["true"], ["mount", "-t", "tmpfs", "none", bare]):
            run(command)
            (bare / "volume").mkdir(parents=True)
            self.assertFalse(self.csi.call("Probe").ready.value)
            for call in (self.create, self.listed, lambda: self.delete("volume"), lambda: self.publish("volume")):
                with self.fails("UNAVAILABLE", "not mounted"):
                    call()
            self.assertEqual(["volume"], os.listdir(bare))

    def test_hung_mount(self):
        target, late = self.publish(self.create().volume_id), self.target()
        self.csi = self.driver(self.a, timeout="100ms")
        with self.stopped("a"):
            with self.fails("UNAVAILABLE", "did not answer"):
                self.publish(self.name, late)
            with self.fails("ABORTED", "pending"):
                self.publish(self.name, late)
            self.assert_abnormal(target, "did not answer")
            calls = [self.csi.start("DeleteVolume", volume_id=f"missing-{i}") for i in range(200)]
            self.assertTrue(self.csi.call("Probe").ready.value)
            self.unpublish(target)
            self.assertEqual({"UNAVAILABLE"}, {call.code().name for call in calls})
            wait_for("the threads to end", lambda: self.csi.threads() < 100)
        wait_for("a free worker", lambda: not self.csi.start(
            "CreateVolume", name=self.name, volume_capabilities=[capability()]).exception())
        self.assertFalse(late.exists())

    def test_last_bind_of_a_hung_mount(self):
        mountpoint = self.bed.mount("d")
        self.csi = self.driver(mountpoint, "--kubelet-dir", self.kubelet)
        target = self.publish(self.create().volume_id)
        self.assertEqual(0, testbed.libc.umount2(bytes(mountpoint), testbed.MNT_DETACH))
        with self.stopped("d"):
            self.unpublish(target)
        wait_for("the node to end", lambda: not self.bed.pid("d"))

    def test_lost_mount(self):
        mountpoint = self.bed.mount("c")
        self.csi = self.driver(mountpoint, "--kubelet-dir", self.kubelet)
        self.create()
        ended, healed = self.publish(self.name), self.publish(self.name, readonly=True)
        other = self.publish(self.name, self.target(self.name, "other.driver"))
        container = self.kubelet / "container"
        run(["mount", "--mkdir", "--bind", "--make-slave", healed, container])
        self.create(name="durable")
        self.bed.signal("c", signal.SIGKILL)
        wait_for("the dead mount", lambda: outcome(os.statvfs, ended) == "ENOTCONN")
        with self.fails("UNAVAILABLE", "connect"):
            self.publish(self.name)
        self.assert_abnormal(ended, "connect")  # ENOTCONN or ECONNABORTED
        self.unpublish(ended)
        self.bed.kill_dead_mount("c")
        self.bed.remount("c")
        self.assertIn("durable", self.listed())
        (self.b / self.name / "file").touch()
        wait_for("the healed mount", lambda: outcome(os.listdir, healed) == ["file"])
        self.assertEqual("EROFS", outcome((healed / "new").touch))
        self.assertEqual(["file"], os.listdir(container))
        self.assert_abnormal(other, "replaced")
        self.assertEqual(["file"], os.listdir(self.publish(self.name, other)))
        self.unpublish(healed)
        self.unpublish(other)


if __name__ == "__main__":
    testbed.main()
