"""Runs one fio job and records its result."""

import json
import os
import shutil
import subprocess

from fsbench.context import Context, Skip


def fio(c: Context, name: str, path: str, size: int, rw: str, bs: str = "4k", engine: str = "psync", depth: int = 1,
        direct: int = 0, timed: bool = True, unit: str = "IOPS", **options: object) -> None:
    """A `timed` job repeats for --fio-seconds. Any other job makes one pass over the file."""
    if not shutil.which("fio"):
        raise Skip("fio not installed")
    filename = path.replace(":", r"\:")  # fio separates file names with colons
    argv = ["fio", "--name=j", f"--filename={filename}", f"--size={size}", f"--rw={rw}", f"--bs={bs}",
            f"--ioengine={engine}", f"--iodepth={depth}", f"--direct={direct}", "--fallocate=none", "--randrepeat=1",
            "--randseed=7", "--output-format=json", "--thread"]
    argv += [f"--runtime={c.args.fio_seconds:g}", "--time_based"] if timed else [f"--runtime={c.limit:g}"]
    argv += [f"--{option}={value}" for option, value in options.items()]
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace",
                          timeout=c.args.cmd_timeout)
    if done.returncode or "{" not in done.stdout:
        errors = [line for line in (done.stderr + done.stdout).splitlines() if "err" in line.lower()]
        raise RuntimeError("fio: " + "; ".join(errors)[:300])
    job = json.loads(done.stdout[done.stdout.index("{"):])["jobs"][0]
    if job.get("error"):
        raise RuntimeError(f"fio job error {os.strerror(job['error'])}")
    side = job["write" if "write" in rw else "read"]
    percentiles = side.get("clat_ns", {}).get("percentile", {})
    latencies = {key: round(percentiles[rank] / 1e3, 1)
                 for key, rank in (("p50_us", "50.000000"), ("p99_us", "99.000000")) if rank in percentiles}
    c.put(name, side["bw_bytes"] / 1e6 if unit == "MB/s" else side["iops"], unit, n=side["total_ios"],
          seconds=round(side["runtime"] / 1e3, 3), **latencies)
