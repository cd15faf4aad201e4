"""The replication timer, through an OpenSSH server with a confined key (docs/replication.md)."""

import os
import time

import hosts
from cluster import expect
from testbed.guides import step
from hosts import Host, Settings, Site
from rig.host import wait_for

GUIDE = "replication"
VOLUME, STANDBY = f"{hosts.MOUNT}/my-home", "/mnt/standby"
INSTANCE = r"mnt-data-my\x2dhome"
UNIT = f"'etcfs-replicate@{INSTANCE}'"  # for a shell
OFTEN = "[Timer]\nOnCalendar=\nOnCalendar=*:*:0/3\nRandomizedDelaySec=0\nAccuracySec=100ms\n"


def start_standby(site: Site) -> None:
    site.b.run(f"mount -t etcfs -o device=/var/standby.img,node=standby,nosuid,nodev {site.bed.endpoints}/standby "
               f"{STANDBY}; systemctl start ssh")


def set_up(site: Site) -> None:
    source, standby = site.hosts
    key = source.run("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519; cat /root/.ssh/id_ed25519.pub")
    standby.run(f"""truncate -s 1G /var/standby.img; mkdir -p {STANDBY}
                    etcfsctl mkfs --insecure-etcd --etcd {site.bed.endpoints} --fs standby \\
                        --device /var/standby.img""")
    standby.run(step(GUIDE, "confine-key", {"ssh-ed25519 AAAA...": key}))
    start_standby(site)
    source.run(f"""echo {standby.address} standby >>/etc/hosts
                   echo standby {standby.run("cat /etc/ssh/ssh_host_ed25519_key.pub")} >/root/.ssh/known_hosts
                   etcfsctl volume create {VOLUME}
                   mkdir /etc/systemd/system/{UNIT}.timer.d""")
    (source / f"etc/systemd/system/etcfs-replicate@{INSTANCE}.timer.d/often.conf").write_text(OFTEN)
    source.run(step(GUIDE, "timer", {"/mnt/data/home": VOLUME, "etcfs-replicate@mnt-data-home": UNIT}))


def publish(source: Host, files: dict[str, bytes]) -> None:
    name = str(len(files))
    files[name] = os.urandom(1_000_001)
    (source / VOLUME / "new").write_bytes(files[name])
    (source / VOLUME / "new").rename(source / VOLUME / name)


def await_copy(standby: Host, files: dict[str, bytes]) -> None:
    copy = standby / STANDBY / "home"
    wait_for("the timer's run", (copy / str(len(files) - 1)).exists, 120, 0.1)
    for name, data in files.items():
        expect((copy / name).read_bytes(), data, f"the copy of file {name}")
    expect(sorted(os.listdir(copy)), sorted(files), "the names in the copy")


def timer(settings: Settings) -> dict[str, float]:
    files: dict[str, bytes] = {}
    with hosts.site(settings) as site:
        source, standby = site.hosts
        set_up(site)
        publish(source, files)
        await_copy(standby, files)
        status, output = source.attempt(f"etcfsctl volume replicate {VOLUME} {hosts.MOUNT}/other --via 'ssh standby'")
        expect((status, f"it accepts only volumes in {STANDBY}" in output), (1, True), f"another path ({output})")

        standby.power_off()
        publish(source, files)
        wait_for("a failed run", lambda: source.attempt(f"systemctl is-failed {UNIT}.service")[0] == 0, 120, 0.3)
        site.reboot(standby)
        start_standby(site)
        begun = time.monotonic()
        await_copy(standby, files)
        measured = {"catch_up_s": round(time.monotonic() - begun, 1)}

        source.run(f"systemctl disable --now {UNIT}.timer; systemctl stop {UNIT}.service")
        standby.run(f"etcfsctl volume promote {STANDBY}/home")
        await_copy(standby, files)
        wait_for("the receiver to end", lambda: standby.attempt("pgrep -x etcfsctl")[0] == 1)
        standby.run(f"umount {STANDBY}; etcfsctl check --etcd {site.bed.endpoints} --fs standby")
        return measured
