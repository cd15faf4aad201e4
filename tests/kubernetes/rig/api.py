"""A small client of the API server. Polling with kubectl would take most of a CPU."""

import contextlib
import functools
import http.client
import json
import ssl
from typing import Any
from urllib.parse import quote

from .support import Failure, wait_for

# The first address of the service range, so that pods reach the API server without kube-proxy.
ADDRESS = "10.96.0.1"
TOKEN = "admin"
CA = "/etc/pki/kubernetes/ca.crt"
NAMESPACE = "default"
GROUPS = {"DaemonSet": "apps", "Deployment": "apps", "StatefulSet": "apps", "Job": "batch"}
CLUSTER_WIDE = ("Node", "PersistentVolume")


@functools.cache
def tls_context() -> ssl.SSLContext:
    return ssl.create_default_context(cafile=CA)


def request(method: str, path: str, body: object = None) -> Any:
    """Returns None if the object to get or delete does not exist."""
    with contextlib.closing(http.client.HTTPSConnection(ADDRESS, timeout=60, context=tls_context())) as link:
        link.request(method, path, json.dumps(body) if body else None,
                     {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"})
        reply = link.getresponse()
        text = reply.read().decode(errors="replace")
    if reply.status == 404 and method != "POST":
        return None
    if reply.status >= 300:
        raise Failure(f"{method} {path}: {text}")
    return json.loads(text) if reply.headers.get_content_type() == "application/json" else text


def collection(kind: str) -> str:
    group = f"/apis/{GROUPS[kind]}/v1" if kind in GROUPS else "/api/v1"
    scope = "" if kind in CLUSTER_WIDE else f"/namespaces/{NAMESPACE}"
    return f"{group}{scope}/{kind.lower()}s"


def get(kind: str, name: str) -> Any:
    return request("GET", f"{collection(kind)}/{name}")


def find(kind: str, selector: str = "") -> list[Any]:
    return request("GET", f"{collection(kind)}?labelSelector={quote(selector)}")["items"]


def create(kind: str, name: str, labels: dict[str, str] | None = None, **fields: object) -> None:
    request("POST", collection(kind), {"metadata": {"name": name, "labels": labels}, **fields})


def delete(kind: str, name: str, force: bool = False) -> None:
    request("DELETE", f"{collection(kind)}/{name}", {"gracePeriodSeconds": 0} if force else None)


def delete_all(kind: str, selector: str = "") -> None:
    request("DELETE", f"{collection(kind)}?labelSelector={quote(selector)}", {"propagationPolicy": "Background"})
    wait_until_gone(kind, selector)


def wait_until_gone(kind: str, selector: str = "") -> None:
    wait_for(f"each {kind} {selector} to go", lambda: not find(kind, selector), 180, 0.5)


def name_of(item: Any) -> str:
    return item["metadata"]["name"]


def has_condition(item: Any, name: str) -> bool:
    return any((c["type"], c["status"]) == (name, "True") for c in item["status"].get("conditions", []))


def is_ready(item: Any) -> bool:
    return bool(item) and "deletionTimestamp" not in item["metadata"] and has_condition(item, "Ready")
