"""A small guest for libvirt: Debian's kernel, and an initramfs that starts guest_writer.c on each disk."""

import lzma
import re
import shutil
from pathlib import Path

from rig import debian, images
from rig.host import cached, digest, run

KERNEL = "6.1"
WRITER = Path(__file__).with_name("guest_writer.c")
BOOT_DIRECTORY = "/var/lib/libvirt/boot"
# The kernel passes `test`, `vda` and `vdb` from its command line. QEMU's user network needs no device of the host.
INIT = """#!/busybox sh
set -e
/busybox mkdir -p /dev
/busybox mount -t devtmpfs dev /dev
for module in /modules/*; do /busybox insmod "$module"; done
/busybox ip address add 10.0.2.15/24 dev eth0
/busybox ip link set eth0 up
/busybox ip route add default via 10.0.2.2
/writer /dev/vda "$test" "$vda" &
exec /writer /dev/vdb "$test" "$vdb"
"""


def boot_files(root: Path) -> Path:
    """Returns a directory with `vmlinux` and `initrd`. Downloads, so call it before entering a network namespace."""
    tree = debian.kernel_tree(KERNEL)
    release = images.kernel_release(KERNEL)

    def build(entry: Path) -> None:
        work = entry / "work"
        (work / "modules").mkdir(parents=True)
        shutil.copy(root / "bin/busybox", work)
        (work / "init").write_text(INIT)
        (work / "init").chmod(0o755)
        run("gcc", "-static", "-s", "-O2", "-Wall", "-Wextra", "-Werror", "-o", work / "writer", WRITER)
        listing = run("modprobe", "-C", "/dev/null", "-d", tree, "-S", release, "--show-depends", "-a",
                      "virtio_pci", "virtio_blk", "virtio_net")
        for index, module in enumerate(dict.fromkeys(re.findall(r"^insmod (.*\.ko)", listing, re.M))):
            shutil.copy(module, work / f"modules/{index:02}-{Path(module).name}")
        run("sh", "-c", "find . | cpio -o -H newc >../initrd", cwd=work)
        shutil.rmtree(work)
        packed = (tree / "vmlinuz").read_bytes()  # Unpacking would take half of each boot under emulation.
        (entry / "vmlinux").write_bytes(lzma.LZMADecompressor().decompress(packed[packed.index(b"\xfd7zXZ\0"):]))

    return cached("libvirt-guest", (release, INIT, digest(WRITER)), build)


def domain(name: str, test_address: str, ports: dict[str, int]) -> str:
    """The definition without disks. `ports` has the test's UDP port for each disk."""
    writers = " ".join(f"{disk}={port}" for disk, port in ports.items())
    return f"""<domain type='qemu'>
  <name>{name}</name>
  <uuid>6f1d3c52-8a47-4b0e-9c35-2e7b5d90a1f4</uuid>
  <memory unit='MiB'>128</memory>
  <os>
    <type arch='x86_64' machine='pc'>hvm</type>
    <kernel>{BOOT_DIRECTORY}/vmlinux</kernel>
    <initrd>{BOOT_DIRECTORY}/initrd</initrd>
    <cmdline>console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests test={test_address} {writers}</cmdline>
  </os>
  <features><acpi/></features>
  <on_reboot>destroy</on_reboot>
  <devices>
    <interface type='user'><mac address='52:54:00:00:00:01'/><model type='virtio'/><rom enabled='no'/></interface>
    <serial type='file'><source path='/var/log/libvirt/qemu/{name}.console' append='on'/></serial>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
  </devices>
</domain>
"""
