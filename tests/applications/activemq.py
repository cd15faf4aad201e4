"""Debian's ActiveMQ as active and standby on one KahaDB directory (docs/failover-pairs.md)."""

import contextlib
import uuid

import hosts
from cluster import expect
from failover_pair import GUIDE, Connection, Pair, await_server, body_of
from testbed.guides import step
from hosts import Host, Settings
from rig.host import Failure

QUEUE = "/queue/numbers"
PASSWORD = "secret"
CHEAP_JVM = 'ACTIVEMQ_OPTS="-Xmx128M -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"\n'


class Stomp(Connection):
    """STOMP 1.0, with text bodies."""
    port = 61613

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self.send("CONNECT", {"login": "app", "passcode": PASSWORD})
        self.read("CONNECTED")

    def send(self, command: str, headers: dict[str, str], body: str = "") -> None:
        lines = [command, *(f"{name}:{value}" for name, value in headers.items()), "", body]
        self.socket.sendall("\n".join(lines).encode() + b"\0")

    def read(self, command: str) -> tuple[dict[str, str], str]:
        frame = b"".join(iter(lambda: self.receive(1), b"\0")).decode().lstrip("\n")
        head, _, body = frame.partition("\n\n")
        kind, *lines = head.split("\n")
        if kind == "ERROR":  # A broker that is stopping may send one.
            raise ConnectionError(frame)
        expect(kind, command, "the broker's frame")
        return dict(line.split(":", 1) for line in lines), body

    def publish(self, label: str, body: str) -> None:
        self.send("SEND", {"destination": QUEUE, "persistent": "true", "label": label, "receipt": label}, body)
        expect(self.read("RECEIPT")[0]["receipt-id"], label, "the receipt")

    def write(self, number: int) -> None:
        self.publish(str(number), body_of(number))


class ActiveMq:
    unit = "activemq"
    connect = Stomp

    def __init__(self) -> None:
        self._delivered: dict[int, str] = {}

    def waits_for_lock(self, host: Host) -> bool:
        return "is locked by another server" in host.run(
            "journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID activemq)")

    def stored(self, host: Host) -> dict[int, str]:
        """Consumes the queue up to a new marker, and returns all deliveries so far. None may be repeated."""
        marker = uuid.uuid4().hex
        with contextlib.closing(Stomp(host)) as stomp:
            stomp.publish(marker, "")
            stomp.send("SUBSCRIBE", {"destination": QUEUE, "ack": "client-individual"})
            while True:
                headers, body = stomp.read("MESSAGE")
                stomp.send("ACK", {"message-id": headers["message-id"]})
                if headers["label"] == marker:
                    break
                if int(headers["label"]) in self._delivered:
                    raise Failure(f"message {headers['label']} was delivered again")
                self._delivered[int(headers["label"])] = body
            stomp.send("DISCONNECT", {"receipt": marker})
            stomp.read("RECEIPT")
        return dict(self._delivered)


def failovers(settings: Settings) -> dict[str, float]:
    service = ActiveMq()
    with hosts.site(settings) as site:
        site.a.run(step(GUIDE, "activemq-create"))
        for host in site.hosts:
            with open(host / "usr/share/activemq/activemq-options", "a") as options:
                options.write(CHEAP_JVM)
            host.run(f"PASSWORD={PASSWORD}\n" + step(GUIDE, "activemq-service"))
            await_server(service, site.a).close()
        return Pair(site, service, site.a).run(settings.rounds)
