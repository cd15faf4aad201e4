"""The cross-compiled packages and the multi-architecture image, under qemu-user. The vm suite mounts with them."""

import gzip
import json
import pathlib
import re
import tarfile

from case import DEADLINE_S, Case, make_packages, options
from testbed import REPO, run

LARGEST_PAGE = 65536


def elf_files(root):
    for path in root.rglob("*"):
        if path.is_file() and not path.is_symlink():
            with path.open("rb") as file:
                if file.read(4) == b"\x7fELF":
                    yield path


class Arm64(Case):
    def setUp(self):
        super().setUp()
        self.build = pathlib.Path(f"{options.build}-arm64")
        self.output = self.bed.dir / "dist"

    def directory(self, name):
        (self.bed.dir / name).mkdir(parents=True)
        return self.bed.dir / name

    def emulate(self, root, program, *arguments):
        """The host has no arm64 libraries, so the program runs only if `root` has them all."""
        return run(["qemu-aarch64", "-L", root, root / program, *arguments], timeout=300).stdout

    def check_files(self, root):
        """Each program and library is for arm64, and a kernel with the largest pages can map it."""
        files = list(elf_files(root))
        self.assertGreater(len(files), 50)
        for path in files:
            headers = run(["readelf", "--wide", "--file-header", "--segments", path]).stdout
            self.assertRegex(headers, "Machine: +AArch64", path)
            segments = re.findall(r"LOAD +(0x\w+) (0x\w+)", headers)
            self.assertEqual({(int(address, 16) - int(offset, 16)) % LARGEST_PAGE for offset, address in segments},
                             {0}, path)

    def native_version(self):
        return run([options.build / "bin/etcfs", "--version"]).stdout

    def test_packages(self):
        make_packages(self.output, "--build", self.build)
        version = self.native_version().split()[1]
        debs = [f"etcfs_{version}_{name}.deb" for name in ("amd64", "arm64")]
        rpms = [f"etcfs-{version}-1.{name}.rpm" for name in ("x86_64", "aarch64")]
        tarballs = [f"etcfs-{version}-linux-{name}.tar.gz" for name in ("x86_64", "aarch64")]
        etcds = [path.name for path in self.output.glob("etcfs-etcd*")]
        self.assertCountEqual([re.search(r"[^._]+(_64)?(?=.(deb|rpm)$)", name)[0] for name in etcds],
                              ["amd64", "arm64", "x86_64", "aarch64"])
        self.assertCountEqual(re.findall(r" (\S+)", (self.output / "SHA256SUMS").read_text()),
                              [*debs, *rpms, *tarballs, *etcds, f"etcfs-proxmox_{version}_all.deb"])
        index = (self.output / "repository/apt/Packages").read_text()
        self.assertCountEqual(re.findall("Architecture: (.*)", index), ["amd64", "arm64"] * 2 + ["all"])
        index = gzip.decompress(next(self.output.glob("repository/dnf/repodata/*primary.xml.gz")).read_bytes())
        self.assertCountEqual(re.findall(b"<arch>(.*)</arch>", index), [b"x86_64", b"aarch64"] * 2)

        deb, rpm, tarball = map(self.directory, ("deb", "rpm", "tarball"))
        run(["dpkg-deb", "--extract", self.output / debs[1], deb])
        run(["sh", "-c", 'rpm2archive - <"$0" | tar -xz', self.output / rpms[1]], cwd=rpm)
        run(["tar", "-xf", self.output / tarballs[1], "--transform", r"s,^[^/]*/files,usr/local,S"], cwd=tarball)
        self.bed.start_etcd()
        for root, prefix in ((deb, "usr"), (rpm, "usr"), (tarball, "usr/local")):
            self.check_files(root)
            self.assertEqual(self.emulate(root, f"{prefix}/sbin/etcfs", "--version"), self.native_version())
            connection = ["--etcd", self.bed.endpoints, "--fs", root.name]
            with open(root / "disk", "wb") as disk:
                disk.truncate(1 << 30)
            self.emulate(root, f"{prefix}/bin/etcfsctl", "mkfs", "--device", disk.name, *connection)
            run([options.build / "bin/etcfsctl", "check", *connection])
        self.assertIn(b".SS etcfsctl volume create",
                      gzip.decompress((deb / "usr/share/man/man8/etcfsctl.8.gz").read_bytes()))
        self.assertIn("libssl3: source package openssl", (deb / "usr/share/doc/etcfs/third-party/SOURCES").read_text())

    def test_image(self):
        archive = run([REPO / "packaging/make-image", "--programs", options.build / "bin", "--programs",
                       self.build / "bin", "--output", self.output], timeout=DEADLINE_S).stdout.splitlines()[-1]
        layout = self.directory("layout")
        run(["tar", "-xf", archive], cwd=layout)

        def blob(descriptor):
            return layout / "blobs" / descriptor["digest"].replace(":", "/")

        (index,) = json.loads((layout / "index.json").read_text())["manifests"]
        self.assertEqual(index["mediaType"], "application/vnd.oci.image.index.v1+json")
        roots = {}
        for image in json.loads(blob(index).read_text())["manifests"]:
            manifest, architecture = json.loads(blob(image).read_text()), image["platform"]["architecture"]
            self.assertEqual(json.loads(blob(manifest["config"]).read_text())["architecture"], architecture)
            roots[architecture] = self.directory(architecture)
            (layer,) = manifest["layers"]
            with tarfile.open(blob(layer)) as files:
                files.extractall(roots[architecture])
        self.assertCountEqual(roots, ["amd64", "arm64"])
        self.check_files(roots["arm64"])
        for program, *arguments in (("etcfs", "--version"), ("etcfsctl", "--version"), ("etcfs-csi", "--version"),
                                    ("etcd", "--version"), ("etcdctl", "version"), ("curl", "--version"),
                                    ("sh", "-c", "echo works")):
            native = run(["chroot", roots["amd64"], f"/usr/bin/{program}", *arguments]).stdout
            emulated = self.emulate(roots["arm64"], f"usr/bin/{program}", *arguments)
            self.assertEqual(re.match(r"[^(\n]+", emulated)[0], re.match(r"[^(\n]+", native)[0])
