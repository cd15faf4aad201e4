#!/usr/bin/env python3
"""Installs EtcFS in minimal Debian roots and uses it there. Needs root and a Debian mirror.

  deb         install, upgrade under a mount, removal and purge on Debian 11, 12 and 13, and log rotation
  rpm         the same with the rpm and dnf of Debian 11 and 13
  tarball     install, upgrade and removal on Debian 11 (an older glibc) and 13
  repository  apt and dnf install from the signed repositories, and refuse what was changed
  arguments   the errors of the packaging scripts
  guide       the commands of docs/install.md: three TLS etcd members and two hosts
  source12    git clone of HEAD, cmake, build, install and mount on Debian 12
  source13    the same on Debian 13
  testing     the same on Debian testing, whose compiler and libraries are the newest
  cluster     etcfsctl cluster on hosts with systemd and sshd; cluster.CLASS[.TEST] runs a part of it
  cluster_services  reboots such a cluster under the manual's PostgreSQL units; it has parts in the same way

These parts run only if they are named:

  arm64       cross-compiles, and runs the programs of each package and of the image under qemu-user
  workflow    actionlint on the release workflow; needs micromamba

Environment: ETCFS_ROOTS (cache of roots and compiler output, default .cache/roots), ETCFS_MIRROR (Debian mirror).
"""

import argparse
import os
import pathlib
import re
import shlex
import shutil
import sys
import tempfile
import unittest

import roots
import testbed
from case import DEADLINE_S, Case, debian12_with_package, guide_step, options, package
from testbed import REPO, run

# What the programs of earlier releases need. An unoptimized build also links to libatomic.
SYSTEM_LIBRARIES = ("libarchive13 libatomic1 libboost-context1.74.0 libfmt9 libgrpc++1.51 libmicrohttpd12 "
                    "libprometheus-cpp-core1.0 libspdlog1.10 libtomlplusplus3 liburing2")


class Deb(Case):
    def test_debian11(self):
        self.install_on("bullseye")
        self.upgrade_and_remove()

    def test_debian12(self):
        self.enter(debian12_with_package())
        self.upgrade_and_remove()

    def test_debian13(self):
        self.install_on("trixie")
        self.upgrade_and_remove()

    def install_on(self, release):
        self.enter(roots.minimal(release))
        self.root.merge_sbin()
        self.root.install(self.root.copy_in(package("deb")))

    def upgrade_and_remove(self):
        self.assertEqual(self.sh("dpkg --verify etcfs"), "")
        self.create_and_mount()
        self.check_bundled_libraries("usr", "usr/share/doc/etcfs/third-party")
        install = f"dpkg -i {self.root.copy_in(package('deb', '999'))}"
        self.sh("echo '# edited' >>/etc/logrotate.d/etcfs")
        self.upgrade_under_writer(install)
        self.upgrade_under_writer(f"dpkg --remove etcfs; {install}")
        self.assertEqual(self.sh("tail -n1 /etc/logrotate.d/etcfs"), "# edited\n")
        self.remove_under_writer("dpkg --purge etcfs", install)
        self.unmount_and_check()
        self.sh("rm /etc/etcfs/b.toml; dpkg --purge etcfs")
        self.assertEqual(self.root.etcfs_files(), [])

    def test_refused_reload_keeps_the_mount(self):
        self.enter(debian12_with_package())
        self.create_and_mount()
        bystander = self.bed.spawn("bystander", ["sleep", DEADLINE_S])
        (self.root / "run/etcfs/0:1").write_text(f"{bystander.pid} 1\n")  # a stale record whose pid was reused
        self.sh("echo 'unknown = 1' >>/etc/etcfs/b.toml")
        self.upgrade_under_writer("dpkg -i /tmp/etcfs_*.deb", outdated="b")
        self.sh("sed -i /unknown/d /etc/etcfs/b.toml; cd /usr/libexec/etcfs; "
                "./running-mounts reload; ./running-mounts reopen-logs")
        self.assertEqual(self.outdated_nodes(), [])
        self.unmount_and_check()
        self.assertIsNone(bystander.poll())

    def test_names_from_a_module_that_the_bundled_glibc_cannot_load(self):
        self.install_on("trixie")
        self.root.install("libnss-systemd")
        self.sh("mkdir /etc/userdb; cd /etc/userdb; ln -s alice.user 4242.user; "
                """echo '{"userName": "alice", "uid": 4242, "gid": 4242}' >alice.user""")
        self.create_and_mount()
        self.sh("etcfsctl volume create /mnt/a/v; etcfsctl quota set /mnt/a/v --user alice --size 1M")
        self.assertRegex(self.sh("etcfsctl quota report /mnt/a/v"), r"user +4242 .* alice\n")
        self.unmount_and_check()

    def test_log_rotation(self):
        self.enter(debian12_with_package())
        self.root.install("logrotate")
        self.create_and_mount()
        self.sh("logrotate --force /etc/logrotate.d/etcfs")
        self.unmount_and_check()
        self.sh("for log in /var/log/etcfs-{a,b}.log{,.1}; do test -s $log; done")


class Previous(Case):
    """Mounts made by the programs of an earlier release move to the packages."""

    def mount_previous(self, prefix):
        self.enter(debian12_with_package())
        self.sh("dpkg --purge etcfs")
        self.root.install(SYSTEM_LIBRARIES)
        shutil.copy(options.previous / "etcfs", self.root / prefix / "sbin")
        shutil.copy(options.previous / "etcfsctl", self.root / prefix / "bin")
        self.sh(f"for helper in mount.etcfs umount.fuse.etcfs; do ln -s /{prefix}/sbin/etcfs /sbin/$helper; done")
        self.create_and_mount()

    def test_to_deb(self):
        self.mount_previous("usr")
        self.upgrade_under_writer("dpkg -i /tmp/etcfs_*.deb")
        self.remove_under_writer("dpkg --purge etcfs", "dpkg -i /tmp/etcfs_*.deb")
        self.unmount_and_check()

    def test_to_tarball(self):
        self.mount_previous("usr/local")
        self.upgrade_under_writer(f"tar -C /tmp -xf {self.root.copy_in(package('tarball'))}; /tmp/etcfs-*/install")
        self.unmount_and_check()


class PreviousDeb(Case):
    def test_upgrade_and_downgrade(self):
        """The earlier package uses the system's libraries, which apt removes under the mounts."""
        self.enter(roots.minimal("bookworm"))
        shutil.copy(options.previous, self.root / "tmp/previous.deb")
        self.root.install("/tmp/previous.deb")
        self.create_and_mount()
        self.upgrade_under_writer(f"{roots.APT_INSTALL} --autoremove {self.root.copy_in(package('deb', '999'))}")
        self.assertEqual(list(self.root.path.glob("usr/lib/*-linux-gnu/libgrpc*")), [])
        self.check_bundled_libraries("usr", "usr/share/doc/etcfs/third-party")
        self.upgrade_under_writer(f"{roots.APT_INSTALL} --allow-downgrades /tmp/previous.deb")
        self.unmount_and_check()


class Tarball(Case):
    def check(self, release):
        self.enter(roots.minimal(release))
        self.root.install("mount")
        install = "'/tmp/un packed'/etcfs-*/install"
        self.sh(f"mkdir '/tmp/un packed'; tar -C '/tmp/un packed' -xf {self.root.copy_in(package('tarball'))}")
        self.sh(install)
        self.create_and_mount()
        self.sh(f"etcfsctl status --fs test --etcd {self.bed.endpoints.replace('127.0.0.1', 'localhost')}")
        libraries = self.check_bundled_libraries("usr/local", "usr/local/share/doc/etcfs/third-party")
        # Give the next version another library directory, as an update of any library does.
        self.sh(f"cd '/tmp/un packed'/etcfs-*/files; mv lib/etcfs/{{{libraries.name},000000000000}}; "
                f"sed -i s/{libraries.name}/000000000000/g sbin/etcfs bin/etcfsctl")
        self.upgrade_under_writer(install)
        self.assertEqual(os.listdir(libraries.parent), ["000000000000"])
        self.remove_under_writer("/usr/local/libexec/etcfs/uninstall", install)
        self.unmount_and_check()

    def test_debian11(self):
        self.check("bullseye")

    def test_debian13(self):
        self.check("trixie")


class Guide(Case):
    """Each host is a root with its own host name and network namespace. A bridge in another one joins them."""

    MEMBERS = {f"etcd{i}": f"192.0.2.1{i}" for i in (1, 2, 3)}

    def network(self, name, script):
        """Creates a network namespace and runs the script in it."""
        path = self.bed.dir / f"{name}.net"
        path.touch()
        run(["unshare", f"--net={path}", "sh", "-ec", script])
        return path

    def host(self, name, address):
        net = self.network(name, f"ip link add eth0 type veth peer name {name} netns {self.switch}; "
                                 f"ip address add {address}/24 dev eth0; ip link set eth0 up; ip link set lo up; "
                                 f"nsenter --net={self.switch} ip link set {name} master br0 up")
        root = roots.Root(self.bed, name, debian12_with_package())
        (root / "etc/hosts").write_text("".join(f"{ip} {member}\n" for member, ip in self.MEMBERS.items()))
        shutil.copytree(self.bed.dir / "pki", root / "pki")
        root.wrapper = ["nsenter", f"--net={net}", "env", "no_proxy=*", "unshare", "--uts",
                        "sh", "-c", 'hostname "$0" && exec "$@"', name]
        return root

    def test_two_hosts_with_tls(self):
        self.switch = self.network("switch", "ip link add br0 up type bridge")
        run(["bash", "-ec", guide_step("certificates")], cwd=self.bed.dir)
        for name, ip in self.MEMBERS.items():
            member = self.host(name, ip)
            member.sh(f"dpkg -i {member.copy_in(package('etcd'))}; cd /pki; NAME={name}\n{guide_step('member')}")
            start = ("set -a; . /etc/etcfs-etcd/environment; "
                     "exec setpriv --reuid etcfs-etcd --regid etcfs-etcd --clear-groups /usr/libexec/etcfs-etcd/etcd")
            etcd = self.bed.spawn(name, member.argv(start), env={"PATH": roots.ENVIRONMENT["PATH"]})
            self.addCleanup(etcd.wait)
            self.addCleanup(etcd.kill)
        member.sh(f"cd /pki; export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s\n{guide_step('auth')}")
        device = self.bed.make_device()
        first, second = hosts = [self.host("host1", "192.0.2.21"), self.host("host2", "192.0.2.22")]
        for host, steps in ((first, ("config", "mkfs", "fstab")), (second, ("config",))):
            host.sh(f"cd /pki; DEVICE={device} FENCE=none\n" + "".join(map(guide_step, steps)))
        unit = (second / "usr/lib/systemd/system/etcfs@.service").read_text()
        second.sh(re.search("ExecStart=(.*)", unit)[1].replace("%i", "data"))
        for host in hosts:
            self.adopt(host, host.path.name, "/mnt/data")
        first.sh(guide_step("write"))
        report = second.sh(guide_step("verify"))
        self.assertRegex(report, "(?s)^hello from host1\n.*host1.*host2")
        with self.assertRaisesRegex(testbed.BedError, "role"):
            second.sh("etcfsctl status --config /etc/etcfs/data.toml --fs other")
        for host in hosts:
            host.sh("umount /mnt/data")
            self.assertTrue(testbed.wait_gone(self.bed.pid_file(f"node-{host.path.name}"), 60))


class Source(Case):
    def check(self, release):
        packages = guide_step("dependencies").replace("\\", "").split()[2:]
        self.enter(roots.minimal(release, [*packages, "ccache"]))
        self.root.install(*packages)  # the cached root may predate a new dependency
        for directory in (roots.CACHE / "ccache", self.root / "ccache"):
            directory.mkdir(exist_ok=True)
        run(["mount", "--bind", roots.CACHE / "ccache", self.root / "ccache"])
        run(["git", "clone", "--quiet", REPO, self.root / "src"])
        configure = f"cmake -B build {shlex.join(options.cmake)}\n" if options.cmake else ""
        output = self.sh(f"cd /src; export CCACHE_DIR=/ccache MAKEFLAGS=-k\n{configure}{guide_step('build')}",
                         DEADLINE_S)
        print(*sorted(set(re.findall(r".*warning: .*", output))), sep="\n")
        run([sys.executable, REPO / "tests/deploy/test_help_texts.py"],
            env={**os.environ, "ETCFS_BIN": str(self.wrap_programs())})
        self.create_and_mount()
        self.upgrade_under_writer("cd /src; touch build/bin/etcfs; cmake --install build; "
                                  "/usr/local/libexec/etcfs/running-mounts reload")
        self.unmount_and_check()

    def wrap_programs(self):
        """Makes the root's programs callable from outside: their help depends on the root's version of CLI11."""
        for name in ("etcfs", "etcfsctl"):
            (self.bed.dir / name).write_text(f'#!/bin/sh\nexec chroot "{self.root.path}" /src/build/bin/{name} "$@"\n')
            (self.bed.dir / name).chmod(0o755)
        return self.bed.dir

    def test_debian12(self):
        self.check("bookworm")

    def test_debian13(self):
        self.check("trixie")

    def test_debian_testing(self):
        self.check("forky")


class Workflow(unittest.TestCase):
    def test_actionlint(self):
        run(["actionlint", REPO / ".github/workflows/release.yml"])


DEFAULT_PARTS = {"deb": "__main__.Deb", "rpm": "rpms.Rpm", "tarball": "__main__.Tarball",
                 "repository": "repositories.Repository", "arguments": "arguments.Arguments", "guide": "__main__.Guide",
                 "source12": "__main__.Source.test_debian12", "source13": "__main__.Source.test_debian13",
                 "testing": "__main__.Source.test_debian_testing", "cluster": "cluster",
                 "cluster_services": "cluster_services"}
PARTS = {**DEFAULT_PARTS, "arm64": "arm64.Arm64", "workflow": "__main__.Workflow"}


def main():
    parser = argparse.ArgumentParser(prog="./dev suite package", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: the first group")
    parser.add_argument("--build", type=pathlib.Path, default=REPO / "build", metavar="DIR",
                        help="package this build directory and DIR-arm64, and compile nothing")
    parser.add_argument("--previous", type=pathlib.Path, metavar="PATH",
                        help="also upgrade from an earlier release: its .deb, or a directory with etcfs and etcfsctl")
    parser.add_argument("--cmake", action="append", default=[], metavar="ARG",
                        help="for the source builds, such as --cmake=-DCMAKE_BUILD_TYPE=None (unoptimized)")
    parser.parse_intermixed_args(namespace=options)
    if unknown := {part for part in options.parts if not re.match(r"cluster\w*\.", part)} - set(PARTS):
        parser.error(f"unknown part {min(unknown)}; the parts are {', '.join(PARTS)}")
    if os.geteuid() != 0:
        parser.error("run it as root")
    names = [PARTS.get(part, part) for part in options.parts or DEFAULT_PARTS]
    if options.previous:
        if not options.previous.exists():
            parser.error(f"{options.previous} does not exist")
        names.append("__main__.Previous" if options.previous.is_dir() else "__main__.PreviousDeb")
    names.sort(key=lambda name: name.startswith("cluster"))  # it leaves this process without a route out
    testbed.isolate_mounts()
    with tempfile.TemporaryDirectory() as scratch, testbed.Testbed.temporary(3 * DEADLINE_S) as options.shared_bed:
        options.scratch = pathlib.Path(scratch)
        tests = unittest.defaultTestLoader.loadTestsFromNames(names)
        return not unittest.TextTestRunner(verbosity=2, resultclass=testbed.Result).run(tests).wasSuccessful()


if __name__ == "__main__":
    sys.exit(main())
