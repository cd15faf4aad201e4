"""Reads what a node and its etcd have spent so far."""
import pathlib
import re
import time

import testbed


def cpu_seconds(pid: int) -> float:
    return time.clock_gettime(~pid << 3 | 2)  # the clock that clock_getcpuclockid(3) returns


def memory_mib(pid: int, field: str) -> float:
    [kib] = re.findall(rf"{field}:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())
    return int(kib) / 1024


def metric(page: str, name: str) -> float:
    """The sum of the series whose names match. There must be one."""
    first, *others = map(float, re.findall(rf"^{name}\S* (\S+)$", page, re.MULTILINE))
    return sum(others, first)


def counters(bed: testbed.Testbed, node: str) -> dict[str, float]:
    page = testbed.http_get(bed.ports[0][0], "/metrics")
    return {"daemon_cpu_s": cpu_seconds(bed.serving(node)) if bed.pid(node) else 0,
            "etcd_cpu_s": cpu_seconds(bed.member_pid(0)),
            "etcd_requests": metric(page, "grpc_server_msg_received_total"),
            "etcd_bytes": metric(page, "etcd_network_client_grpc_(?:sent|received)_bytes_total")}
