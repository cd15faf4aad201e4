"""Reads and writes a filesystem's etcd records directly, to damage or to generate them."""

import base64
import http.client
import json
from typing import Any, Iterable, Optional, Union

from .bed import Testbed
from .commands import BedError


def varint(number: int) -> bytes:
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    out.append(number)
    return bytes(out)


def message(fields: dict[int, Union[int, bytes]]) -> bytes:
    """A protobuf message; the field numbers are in proto/etcfs.proto."""
    return b"".join(varint(number << 3) + varint(value) if isinstance(value, int)
                    else varint(number << 3 | 2) + varint(len(value)) + value for number, value in fields.items())


def inode_key(ino: int) -> str:
    return f"i/{ino >> 24:010x}/{ino & 0xffffff:06x}"


def entry_key(directory: int, name: str) -> str:
    return f"d/{directory:016x}/{name}"


class Records:
    """Keys are relative to the filesystem's prefix, with one character per byte."""

    def __init__(self, bed: Testbed) -> None:
        self._port = bed.ports[0][0]
        self._prefix = f"/etcfs/{bed.fs}/"

    def _call(self, method: str, request: dict[str, Any]) -> Any:
        etcd = http.client.HTTPConnection("127.0.0.1", self._port, timeout=120)
        try:
            etcd.request("POST", f"/v3/kv/{method}", json.dumps(request))
            reply = json.load(etcd.getresponse())
        finally:
            etcd.close()
        if "header" not in reply:
            raise BedError(f"etcd rejects the {method}: {reply}")
        return reply

    def _key(self, key: str) -> str:
        return base64.b64encode((self._prefix + key).encode("latin-1")).decode()

    def read(self, prefix: str = "") -> dict[str, bytes]:
        reply = self._call("range", {"key": self._key(prefix), "range_end": self._key(prefix + "\xff")})
        return {base64.b64decode(kv["key"]).decode("latin-1").removeprefix(self._prefix):
                base64.b64decode(kv.get("value", "")) for kv in reply.get("kvs", ())}

    def write(self, changes: Iterable[tuple[str, Optional[bytes]]]) -> None:
        """One transaction. None deletes the key."""
        self._call("txn", {"success": [
            {"request_delete_range": {"key": self._key(key)}} if value is None
            else {"request_put": {"key": self._key(key), "value": base64.b64encode(value).decode()}}
            for key, value in changes]})

    def set(self, key: str, value: Optional[bytes]) -> None:
        self.write([(key, value)])
