"""Runs OpenTofu on a copy of deploy/, without a network or credentials."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
REGION = "eu-west-1"
MOTO_PORT = 5000


class Failure(Exception):
    """A command or a check has failed."""


def expect(actual, wanted, what):
    if actual != wanted:
        raise Failure(f"{what}: got {actual!r}, expected {wanted!r}")
    print(f"  ok: {what}", flush=True)


def isolate(home):
    """Moves this process into a network namespace that has only loopback, and replaces its environment."""
    os.unshare(os.CLONE_NEWNET)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # conda-forge files the providers under Terraform's host name, and OpenTofu looks under its own.
    (home / "mirror").mkdir()
    shutil.copytree(next(Path(sys.prefix, "plugins").iterdir()), home / "mirror/registry.opentofu.org",
                    copy_function=os.symlink)
    (home / ".tofurc").write_text(f'provider_installation {{\n filesystem_mirror {{ path = "{home}/mirror" }}\n}}\n')
    path = os.environ["PATH"]
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(home), TF_INPUT="0", TF_CLI_ARGS="-no-color", GOGC="400",
                      AWS_EC2_METADATA_DISABLED="true", AWS_ACCESS_KEY_ID="dummy", AWS_SECRET_ACCESS_KEY="dummy",
                      AWS_DEFAULT_REGION=REGION, AWS_ENDPOINT_URL=f"http://127.0.0.1:{MOTO_PORT}",
                      AWS_MAX_ATTEMPTS="3")
    # The SDK puts the account id before the host name of S3 Control. With moto as the proxy, nothing resolves it.
    os.environ.update(HTTP_PROXY=os.environ["AWS_ENDPOINT_URL"], NO_PROXY="127.0.0.1",
                      AWS_ENDPOINT_URL_S3_CONTROL="http://moto.test")
    os.environ["AWS_RESPONSE_CHECKSUM_VALIDATION"] = "when_required"  # moto mislabels those of multipart uploads.
    shutil.copytree(TOP / "deploy", home / "deploy",
                    ignore=shutil.ignore_patterns(".terraform*", "*.tfstate*", "*.tfvars*"))


class Workspace:
    def __init__(self, directory):
        self.directory = directory
        self.run("init")
        # init has computed these from the local mirror. Each later command would hash its 1.3 GB again.
        lock = directory / ".terraform.lock.hcl"
        lock.write_text(re.sub(r"hashes = \[[^]]*]", "", lock.read_text()))

    def attempt(self, *arguments):
        return subprocess.run(["tofu", *arguments], cwd=self.directory, capture_output=True, text=True, timeout=900)

    def run(self, *arguments):
        done = self.attempt(*arguments)
        if done.returncode != 0:
            raise Failure(f"tofu {' '.join(arguments)} in {self.directory.name}:\n{done.stdout[-2000:]}{done.stderr}")
        return done.stdout

    def events(self, *arguments):
        return [json.loads(line) for line in self.run(*arguments, "-json").splitlines()]
