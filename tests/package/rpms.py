"""The .rpm, with the rpm and dnf of Debian 11 (rpm 4.16) and 13 (rpm 4.20)."""

import functools

import roots
from case import Case, options, package
from testbed import run

HOST_SPEC = """
Name: host
Version: 1
Release: 1
Summary: What Debian's packages provide in this root
License: none
BuildArch: noarch
Provides: /bin/sh, /usr/bin/mount, coreutils, grep, sed
%description
%files
"""


@functools.cache
def host_package():
    top = options.scratch / "host"
    top.mkdir()
    (top / "host.spec").write_text(HOST_SPEC)
    run(["rpmbuild", "-bb", "--nodeps", "--dbpath", top / "db", "--define", f"_topdir {top}", top / "host.spec"])
    return next(top.glob("RPMS/noarch/*.rpm"))


class RpmCase(Case):
    def enter_with_dnf(self, release):
        self.enter(roots.minimal(release, ["curl", "dnf", "mount", "rpm"], "rpm"))
        self.root.merge_sbin()
        # This plugin of rpm 4.20 runs scripts in a mount namespace, where a chroot's daemons appear under other paths.
        (self.root / "usr/lib/rpm/macros.d/macros.transaction_unshare").unlink(missing_ok=True)
        self.sh("mkdir -p /etc/dnf/vars /etc/yum.repos.d; echo 9 >/etc/dnf/vars/releasever; "
                "printf '[main]\\nassumeyes=1\\n' >/etc/dnf/dnf.conf; "
                f"dnf install {self.root.copy_in(host_package())}")


class Rpm(RpmCase):
    def check(self, release):
        self.enter_with_dnf(release)
        self.sh(f"dnf install --nodocs {self.root.copy_in(package('rpm'))}")
        self.assertEqual(self.sh("rpm --verify etcfs"), "")
        self.assertNotIn(".so", self.sh("rpm --query --provides --requires etcfs"))
        self.assertIn('port="24398-24463"', self.sh("cat /usr/lib/firewalld/services/etcfs.xml"))
        self.create_and_mount()
        self.check_bundled_libraries("usr", "usr/share/licenses/etcfs/third-party")
        newer = self.root.copy_in(package("rpm", "999~rc1-2"))
        self.sh("echo '# edited' >>/etc/logrotate.d/etcfs")
        output = self.upgrade_under_writer(f"dnf upgrade {newer}")
        self.assertNotIn("until you unmount it", output)
        self.assertEqual(self.sh("rpm --query --queryformat '%{VERSION} %{RELEASE}' etcfs"), "999~rc1 2")
        self.assertEqual(self.sh("tail -n1 /etc/logrotate.d/etcfs"), "# edited\n")

        self.sh("echo 'unknown = 1' >>/etc/etcfs/b.toml")
        self.upgrade_under_writer(f"dnf reinstall {newer}", outdated="b")
        self.sh("sed -i /unknown/d /etc/etcfs/b.toml")
        self.upgrade_under_writer(f"rpm --erase etcfs; dnf install {newer}")
        self.remove_under_writer("dnf remove etcfs; rm -r /var/cache/dnf", f"dnf install {newer}",
                                 kept=["/etc/logrotate.d/etcfs.rpmsave"])
        self.unmount_and_check()

    def test_rpm_4_16(self):
        self.check("bullseye")

    def test_rpm_4_20(self):
        self.check("trixie")
