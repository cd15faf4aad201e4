"""How each filesystem is installed, started and stopped. All timeouts and mount options are the defaults."""

from dataclasses import dataclass

from rig.network import HOST, SUBNET
from rig.storage import ScsiDisk

NUMBERS = {"a": 11, "b": 12, "c": 13}
A, B, SERVER = (f"{SUBNET}.{number}" for number in NUMBERS.values())
FENCE_PORT = 8002
PACKAGES = ("corosync", "dlm-controld", "gfs2-utils", "ocfs2-tools", "nfs-kernel-server", "etcd-server", "e2fsprogs")
PART = f"{ScsiDisk.path}-part"

Steps = dict[str, str]  # The shell script of each step, by its description.


@dataclass(frozen=True)
class System:
    """The steps run in the order of these fields."""
    name: str
    server: Steps  # On guest c.
    configure: Steps  # On each node.
    start: Steps  # On each node, at every join.
    create: Steps  # On node a.
    mount_arguments: str
    stop: str  # After the unmount.
    daemons: dict[str, str]  # Process names on node a and on the server.
    timeouts: tuple[str, str]  # A guest, and a script that prints the settings there.

    @property
    def path(self) -> str:
        return f"/mnt/{self.name.lower()}"

    @property
    def mount(self) -> str:
        return f"mkdir -p {self.path}; mount {self.mount_arguments} {self.path}"


def write(path: str, text: str) -> str:
    return f"mkdir -p {path.rpartition('/')[0]}\ncat >{path} <<'TEXT'\n{text}\nTEXT\n"


ETCFS = System(
    "EtcFS",
    server={"configure etcd": write("/etc/default/etcd", f"ETCD_LISTEN_CLIENT_URLS=http://{SERVER}:2379\n"
                                                         f"ETCD_ADVERTISE_CLIENT_URLS=http://{SERVER}:2379"),
            "start etcd": "systemctl start etcd"},
    configure={}, start={},
    create={"mkfs": f"etcfsctl mkfs --insecure-etcd --etcd {SERVER}:2379 --fs data --device {PART}1"},
    mount_arguments=f"-t etcfs -o device={PART}1 {SERVER}:2379/data", stop="",
    daemons={"a": "etcfs", "c": "etcd"},
    timeouts=("a", "etcfs --help | grep -e --ttl"))

COROSYNC_CONF = f"""totem {{
  version: 2
  cluster_name: rig
}}
logging {{
  to_syslog: yes
}}
quorum {{
  provider: corosync_votequorum
  two_node: 1
}}
nodelist {{
  node {{
    name: a
    nodeid: {NUMBERS['a']}
    ring0_addr: {A}
  }}
  node {{
    name: b
    nodeid: {NUMBERS['b']}
    ring0_addr: {B}
  }}
}}"""
# dlm_controld passes node=ID on standard input. The host replies "off" when that guest's QEMU has exited.
FENCE_AGENT = f"""#!/bin/bash
set -eu
node=$(sed -n 's/^node=//p')
exec <>/dev/tcp/{HOST}/{FENCE_PORT}
echo "$node" >&0
read -r state
[ "$state" = off ]"""

GFS2 = System(
    "GFS2", server={},
    configure={"configure corosync": write("/etc/corosync/corosync.conf", COROSYNC_CONF),
               "install a fence agent": write("/usr/sbin/fence_rig", FENCE_AGENT) + "chmod +x /usr/sbin/fence_rig",
               "configure fencing": write("/etc/dlm/dlm.conf", "fence_all /usr/sbin/fence_rig")},
    start={"start corosync": "systemctl start corosync", "start dlm_controld": "systemctl start dlm"},
    create={"mkfs": f"mkfs.gfs2 -O -p lock_dlm -t rig:data -j 2 {PART}2"},
    mount_arguments=f"-t gfs2 {PART}2", stop="systemctl stop dlm corosync",
    daemons={"a": "corosync dlm_controld"},
    timeouts=("a", "corosync-cmapctl runtime.config.totem | grep -E 'totem.(token|consensus) '; "
                   "dlm_tool dump_config | grep -E 'delay|enable_fencing'"))

O2CB = "SYSTEMCTL_SKIP_REDIRECT=1 /etc/init.d/o2cb"  # The image has no units for init scripts.
OCFS2 = System(
    "OCFS2", server={},
    configure={"configure the cluster": f"o2cb add-cluster ocfs2; o2cb add-node --ip {A} ocfs2 a; "
                                        f"o2cb add-node --ip {B} ocfs2 b",
               "enable o2cb": "sed -i s/^O2CB_ENABLED=.*/O2CB_ENABLED=true/ /etc/default/o2cb"},
    start={"start o2cb": f"{O2CB} start"},
    create={"mkfs": f"mkfs.ocfs2 -N 2 {PART}3"},
    mount_arguments=f"-t ocfs2 {PART}3", stop=f"{O2CB} stop",
    daemons={},  # Only kernel threads.
    timeouts=("a", "cd /sys/kernel/config/cluster/ocfs2; grep . *_ms heartbeat/dead_threshold"))

NFS = System(
    "NFS",
    server={"mkfs": f"mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 {PART}4",
            "mount on the server": f"mkdir -p /srv/nfs; mount {PART}4 /srv/nfs",
            "export": write("/etc/exports", f"/srv/nfs {SUBNET}.0/24(rw,no_root_squash,no_subtree_check)"),
            "start the server": "systemctl start nfs-server"},
    configure={}, start={}, create={},
    mount_arguments=f"-t nfs {SERVER}:/srv/nfs", stop="",
    daemons={"c": "rpcbind rpc.mountd rpc.idmapd rpc.statd nfsdcld"},
    timeouts=("c", "cd /proc/fs/nfsd; grep . nfsv4leasetime nfsv4gracetime"))

# The base of the speed ratios. Only node a mounts it.
EXT4 = System(
    "ext4", server={}, configure={}, start={},
    create={"mkfs": f"mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 {PART}5"},
    mount_arguments=f"-t ext4 {PART}5", stop="", daemons={}, timeouts=("a", ""))

SHARED = (ETCFS, GFS2, OCFS2, NFS)
