#!/usr/bin/env python3
"""Fuzzes each parser of outside input from valid samples. An input that fails stays in the build directory."""

import argparse
import base64
import json
import os
import pathlib
import struct
import subprocess
import sys
import tarfile
import tempfile

STORED = pathlib.Path(__file__).resolve().parents[1] / "e2e/stored/0.2.0-redirect.tar.xz"
CONFIG = b'etcd = ["https://a:2379", "[::1]:2379"]\nfs = "data" # comment\nttl = 1.5\nnodiscard = true\n'
LEGACY_CONFIG = b"[default]\n--etcd a:1,b:2\noptions = ro,context=\"a,b\"\n; comment\n"


def archives(directory):
    """A small tree in each of GNU tar's formats, and in each compression."""
    tree = directory / "tree"
    (tree / ("d" * 120)).mkdir(parents=True)
    with open(tree / "sparse", "wb") as sparse:
        sparse.seek(1 << 20)
        sparse.write(b"data")
    os.link(tree / "sparse", tree / "link")
    os.symlink("d" * 120, tree / "symlink")
    os.mkfifo(tree / "fifo")
    variants = [["--format=gnu"], ["--format=oldgnu", "--label=label"], ["--gzip"], ["--xz"],
                *(["--format=posix", f"--sparse-version={version}"] for version in ("0.0", "0.1", "1.0"))]
    return [subprocess.check_output(["tar", "-cSb1", "-C", tree, *variant, "."]) for variant in variants]


def frames():
    """A hello, a ping, a request and a reply, arriving byte by byte and at once."""
    stream = b"".join(struct.pack("<IBB2x4Q", len(payload), kind, 1, 7, 10**12, 10**11, 10**9) + payload
                      for kind, payload in ((1, b""), (3, b""), (5, b"request"), (6, b"reply")))
    return [b"\x00" + stream, b"\xff" + stream]


def samples(directory):
    with tarfile.open(STORED) as stored:
        files = {m.name: stored.extractfile(m).read() for m in stored if m.name != "disk.img"}
    # One record of each kind and size.
    pairs = [[base64.b64decode(record.get(part, "")) for part in ("key", "value")]
             for record in json.loads(files["keys.json"])]
    records = {(key.split(b"/")[3], len(value) // 16): (key, value) for key, value in pairs if len(value) < 2048}
    return {"options": [b"1.5GiB", b"50MB/s", b"1m30s", b"400_000", b"https://[::1]:2379/,a:1", b'a="b,c",d'],
            "config": [CONFIG, LEGACY_CONFIG],
            "records": [part for pair in records.values() for part in pair],
            "archive": [*archives(directory), files["monday.tar"][:16384], files["tuesday.inc"]],
            "backup": [files["backup.etcfs"]],
            "frames": frames()}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=pathlib.Path)
    parser.add_argument("seconds", type=int, help="for each parser")
    args = parser.parse_args()
    failed = []
    with tempfile.TemporaryDirectory() as name:
        directory = pathlib.Path(name)
        for target, inputs in samples(directory).items():
            corpus = directory / target
            corpus.mkdir()
            for number, content in enumerate(inputs):
                (corpus / str(number)).write_bytes(content)
            done = subprocess.run([args.build / "bin/parser_fuzz", corpus, f"-max_total_time={args.seconds}",
                                   "-timeout=60", f"-artifact_prefix={args.build}/{target}-"],
                                  env={**os.environ, "ETCFS_PARSER": target}, stderr=subprocess.PIPE, text=True,
                                  errors="replace")
            print(f"{target}:", done.stderr[-8000:] if done.returncode else done.stderr.splitlines()[-1], flush=True)
            if done.returncode:
                failed.append(target)
    if failed:
        sys.exit(f"failed: {' '.join(failed)}; repeat with ETCFS_PARSER=NAME {args.build}/bin/parser_fuzz FILE")


if __name__ == "__main__":
    main()
