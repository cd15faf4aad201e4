"""Limits the instance metadata service to some users. It gives out the instance's role, which can read etcd's key."""

from pathlib import Path

import instance
from instance import run

RULES = Path("/etc/etcfs-metadata-firewall.nft")
SERVICE = "etcfs-metadata-firewall.service"
TABLE = "inet etcfs_metadata"
# The setup runs late in a boot, so a unit loads the rules before the network starts. nftables.service flushes all
# tables, so the unit follows it.
UNIT = f"""[Unit]
Description=EtcFS firewall for the instance metadata service
DefaultDependencies=no
Wants=network-pre.target
Before=network-pre.target
After=nftables.service
PartOf=nftables.service
ReloadPropagatedFrom=nftables.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/sbin/nft --file {RULES}
ExecReload=/usr/sbin/nft --file {RULES}

[Install]
WantedBy=sysinit.target nftables.service
"""


def rules(uids: list[int] | None) -> str:
    """One transaction that replaces our table and leaves all others. With None, it only removes the table."""
    removal = f"table {TABLE}\ndelete table {TABLE}\n"
    if uids is None:
        return removal
    allowed = ", ".join(map(str, sorted({0, *uids})))
    return f"""{removal}table {TABLE} {{
  chain output {{
    type filter hook output priority filter; policy accept;
    ip daddr 169.254.169.254 meta skuid != {{ {allowed} }} reject
    ip6 daddr fd00:ec2::254 meta skuid != {{ {allowed} }} reject
  }}
}}
"""


def apply(uids: list[int] | None) -> None:
    """`uids` may use the service besides root. With None, all users may."""
    if uids is None and not RULES.exists():
        return
    instance.require_packages("nftables")
    instance.write(RULES, rules(uids))
    instance.write(instance.UNITS / SERVICE, UNIT)
    run("systemctl", "enable", SERVICE)
    run("systemctl", "reload-or-restart", SERVICE)
