"""The group dovecot: two nodes append messages to one mailbox, flag them and fetch them.

Each client runs Dovecot's imap program on pipes, as the user nobody, so no service and no listener is needed.
"""

import functools
import imaplib
import os
import pathlib
import re
import shlex
import shutil
import tempfile

from sharing.clients import Client, Job, Rows, Site, Work, require

PACKAGE = "dovecot-imapd"
IMAP = "/usr/lib/dovecot/imap"
FORMATS = ("maildir", "mdbox")
LIMIT_S = 60


def configure(home: pathlib.Path, node: int, location: str) -> None:
    """mmap_disable and mail_fsync are Dovecot's settings for a shared filesystem."""
    settings = {"base_dir": home / f"run{node}", "log_path": home / "log", "ssl": "no", "stats_writer_socket_path": "",
                "mail_location": location, "mmap_disable": "yes", "mail_fsync": "always"}
    (home / f"{node}.conf").write_text("".join(f"{name} = {value}\n" for name, value in settings.items()))


def connect(home: pathlib.Path, node: int) -> imaplib.IMAP4:
    server = shlex.join(["env", "USER=nobody", f"HOME={home}", "setpriv", "--reuid", "nobody", "--regid", "nogroup",
                         "--clear-groups", IMAP, "-c", str(home / f"{node}.conf")])
    return imaplib.IMAP4_stream(f"cat | {server} 2>>{shlex.quote(str(home / 'errors'))} | cat")


def disconnect(connection: imaplib.IMAP4) -> None:
    require(connection.logout()[0] == "BYE", "LOGOUT has failed")


def count_messages(home: pathlib.Path, node: int) -> int:
    connection = connect(home, node)
    status, counts = connection.select("INBOX")
    disconnect(connection)
    require(status == "OK", f"SELECT has failed: {counts}")
    return int(counts[0] or 0)


def user(home: pathlib.Path, node: int) -> Work:
    connection = connect(home, node)
    connection.select("INBOX")

    def step(n: int) -> None:
        message = f"Subject: {'AB'[node]}{n}\r\n\r\n{'x' * 4000}\r\n".encode()
        require(connection.append("INBOX", "", "", message)[0] == "OK", "APPEND has failed")
        require(connection.store("*", "+FLAGS", "\\Seen")[0] == "OK", "STORE has failed")
        require(connection.fetch("*", "(BODY.PEEK[])")[0] == "OK", "FETCH has failed")
    return Work(step, close=lambda: disconnect(connection))


def run(mailbox_format: str, messages: int, site: Site) -> Rows:
    if not os.path.exists(IMAP):
        raise FileNotFoundError(f"{IMAP} is missing; install {PACKAGE}")
    os.chmod(site.directory(0), 0o777)
    with tempfile.TemporaryDirectory() as scratch:
        home = pathlib.Path(scratch)
        shutil.chown(home, "nobody")
        for node in (0, 1):
            configure(home, node, f"{mailbox_format}:{site.directory(node)}/box")
        count_messages(home, 0)  # creates the mailbox
        outcome = site.measure(*(Client(user, home, node, most_steps=messages) for node in (0, 1)), seconds=LIMIT_S)
        require(all(tally.steps == messages for tally in outcome.tallies), f"not finished after {LIMIT_S} s")
        found = count_messages(home, 1)
        require(found == 2 * messages, f"the mailbox has {found} messages instead of {2 * messages}")
        logged = "".join(path.read_text(errors="replace") for path in (home / "log", home / "errors") if path.exists())
        complaints = re.findall(r".*(?:Error|Warning|Panic|Fatal).*", logged)
        require(not complaints, "\n".join(complaints[:5]))
    shutil.rmtree(site.directory(0))
    yield f"dovecot_{mailbox_format}", 2, outcome.as_one_job()


def jobs(messages: int) -> list[Job]:
    return [Job("dovecot", f"dovecot_{name}", 2, functools.partial(run, name, messages)) for name in FORMATS]
