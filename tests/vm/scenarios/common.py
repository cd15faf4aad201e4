import errno
import os

from rig.host import wait_for

from . import ops

BLOCK = 4096


def block(label):
    """A block that occurs nowhere else."""
    return (f"<{label} {os.urandom(8).hex()}>".encode() * BLOCK)[:BLOCK]


def error_of(call, *arguments):
    """The name of the call's errno, or None if it succeeds."""
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
    return None


def write_synced(node, path, data):
    with node.process() as process:
        process(ops.write, path, data)


def replace_server(cluster, node, script, **options):
    """Runs `script` with the serving process's id in $pid, and waits for its successor."""
    before = wait_for("the serving process", lambda: cluster.serving_pid(node))
    node.run(f"pid={before}; {script}", **options)
    wait_for("a new serving process", lambda: cluster.serving_pid(node) not in (None, before), interval=0.5)
