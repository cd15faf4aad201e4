"""Samba with CTDB on both hosts, as in docs/samba.md. The active host is the one with the public address."""

import itertools
import re
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hosts
from hosts import MOUNT, Host, Settings, Site
from rig.host import Failure, wait_for
from smb_client import PASSWORD, USER, Files, Session, SmbError, client_root
from testbed import guides

SHARE = f"{MOUNT}/files"
DOCTOR = f"etcfsctl doctor {MOUNT}"
OVERWRITTEN = [f"overwritten-{number}" for number in range(5)]
PACE_S = 0.05
CLIENT_TIMEOUT_S = 5


def step(site: Site, name: str) -> str:
    return guides.step("samba", name, {"192.0.2.11": site.a.address, "192.0.2.12": site.b.address,
                                       "198.51.100.10": site.service_address})


def has_address(site: Site, host: Host) -> bool:
    return f" {site.service_address}/" in host.run("ip -o address show eth0")


def active_host(site: Site) -> Host:
    """Waits until both hosts are healthy and one of them has the public address."""
    def probe() -> Host | None:
        if any(host.attempt("ctdb nodestatus all")[0] for host in site.hosts):
            return None
        holders = [host for host in site.hosts if has_address(site, host)]
        return holders[0] if len(holders) == 1 else None

    return wait_for("a healthy cluster", probe, 120, 0.5)


def set_up(site: Site) -> None:
    site.a.run(step(site, "volume"))
    for host in site.hosts:
        host.run(f"useradd --uid 2000 {USER}")
        host.run(step(site, "configure"))
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.run(step(site, "start")), site.hosts))
    active_host(site)
    site.a.run(f"chown {USER}: {SHARE}; printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -s -a {USER}")


def check_doctor(site: Site) -> None:
    for host in site.hosts:
        output = host.run(DOCTOR)
        for check in ("samba-file-ids", "samba-source", "server-fencing"):
            if not re.search(rf"^ok +{check}\b", output, re.M):
                raise Failure(f"doctor on {host.name} does not pass {check}:\n{output}")
    # Only doctor sees the changed file.
    status, output = site.a.attempt("unshare --mount bash -ec \"sed '/vfs objects/s/ fileid//' /etc/samba/smb.conf "
                                    ">/tmp/smb.conf; mount --bind /tmp/smb.conf /etc/samba/smb.conf; "
                                    f'{DOCTOR}"')
    if status != 1 or not re.search(r"^error +samba-file-ids\b", output, re.M):
        raise Failure(f"doctor accepts a share without fileid, with status {status}:\n{output}")


def check_share_modes(holder: Session, other: Session) -> None:
    holder.put("held", b"held")
    handle = re.findall(r"fnum (\d+)", holder.command("open held"))[0]
    try:
        other.command("del held")
    except SmbError as error:
        if "NT_STATUS_SHARING_VIOLATION" not in str(error):
            raise
    else:
        raise Failure("a file that is open through one node was deleted through the other")
    if other.get("held") != b"held":
        raise Failure("the refused deletion has changed the file")
    holder.command(f"close {handle}")
    other.command("del held")


def check_previous_versions(site: Site, writer: Session, reader: Session) -> None:
    old = {"versions/changed": b"first version", "versions/deleted": b"deleted later"}
    writer.command("mkdir versions")
    for name, data in old.items():
        writer.put(name, data)
    site.a.run(step(site, "snapshot"))
    writer.put("versions/changed", b"second")
    writer.command("del versions/deleted")
    versions = set(re.findall(r"@GMT-[\d.-]+", reader.command("allinfo versions/changed")))
    if len(versions) != 1:
        raise Failure(f"one snapshot gives the previous versions {versions}")
    version = versions.pop()
    if (found := {name: reader.get(f"{version}/{name}") for name in old}) != old:
        raise Failure(f"{version} contains {found}")
    if (found := reader.get_directory("versions")) != {"changed": b"second"}:
        raise Failure(f"the current version contains {found}")


def measure(writer: Session, reader: Session) -> dict[str, float]:
    rates = {}
    for directory, count, size in (("small", 100, 4096), ("large", 1, 32 << 20)):
        files = Files(writer, directory)
        start = time.monotonic()
        for number in range(count):
            files.write(writer, str(number), size)
        rates[directory] = count / (time.monotonic() - start)
        files.verify(reader)
    return {"small_files_per_s": round(rates["small"]), "write_mib_per_s": round(32 * rates["large"])}


def write_until_error(session: Session, files: Files, stop: threading.Event) -> None:
    for name in itertools.cycle(OVERWRITTEN):
        files.write(session, f"new-{files.writes}")
        files.write(session, name)
        if stop.wait(PACE_S):
            return


def interrupt_writer(site: Site, root: Path, files: Files, victim: Host, partition: bool) -> float:
    """Returns the time of the fault, once the client's connection has failed."""
    stop = threading.Event()
    with ThreadPoolExecutor() as pool, Session(root, site.service_address, CLIENT_TIMEOUT_S) as session:
        target = files.writes + 4 * len(OVERWRITTEN)
        writer = pool.submit(write_until_error, session, files, stop)
        try:
            wait_for("the client's writes", lambda: files.writes >= target or writer.done(), 60, 0.01)
            if writer.done():
                raise Failure(f"the client has failed before the fault: {writer.exception()}")
            start = time.monotonic()
            if partition:
                site.partition(victim)  # The client still reaches it, and leaves a request waiting there.
            else:
                victim.power_off()
            if not isinstance(writer.exception(120), SmbError):
                writer.result()
        finally:
            stop.set()
    return start


def fail_over(site: Site, root: Path, files: Files, partition: bool) -> float:
    """Returns the seconds from the fault to the first acknowledged write through the other host."""
    victim = active_host(site)
    survivor = site.other(victim)
    start = interrupt_writer(site, root, files, victim, partition)
    wait_for(f"the public address on {survivor.name}", lambda: has_address(site, survivor), 120)
    if partition:
        wait_for(f"{victim.name} to release the public address", lambda: not has_address(site, victim))
    with Session(root, site.service_address) as session:
        files.write(session, files.in_doubt or "")
        seconds = time.monotonic() - start
        files.verify(session)
        for name in OVERWRITTEN:
            files.write(session, name)
    if partition:
        site.heal(victim)
        wait_for(f"the mount of {victim.name} to fail",
                 lambda: "Input/output error" in victim.attempt(f"ls {SHARE}")[1])
        victim.run(step(site, "recover"))
    else:
        site.reboot(victim)
    victim.run(step(site, "start"))
    with Session(root, victim.address) as session:
        files.verify(session)
    return seconds


def failovers(settings: Settings) -> dict[str, float]:
    base = hosts.base_root(settings.deb)
    with hosts.site(settings, "norejoin,dirsync") as site, client_root(base, site.bed.dir) as root:
        site.allow_log("this node was fenced, and fails all calls|unsynced data was lost: this node was fenced")
        site.allow_log("killed a process whose advisory lock was lost .*command=ctdb_mutex")
        set_up(site)
        check_doctor(site)
        with Session(root, site.a.address) as a, Session(root, site.b.address) as b:
            check_share_modes(a, b)
            check_share_modes(b, a)
            check_previous_versions(site, a, b)
            measured = measure(a, b)
            files = Files(a, "load")
        seconds = [fail_over(site, root, files, partition=number % 2 == 1) for number in range(settings.rounds)]
        for host in site.hosts:
            host.run("systemctl stop ctdb")
    for name, times in (("power_off_failover_s", seconds[::2]), ("partition_failover_s", seconds[1::2])):
        if times:
            measured[name] = round(statistics.median(times), 1)
    return {**measured, "acknowledged_writes": files.writes}
