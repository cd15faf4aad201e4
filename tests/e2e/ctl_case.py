"""What the tests of etcfsctl's operator verbs share."""

import json
import subprocess

import testbed


class CtlCase(testbed.Case):
    def ctl(self, *args, status=0, typed="", program=None):
        """Runs etcfsctl with exactly these arguments and checks its exit status."""
        done = subprocess.run([program or testbed.bin_dir() / "etcfsctl", *args], input=typed, capture_output=True,
                              text=True, timeout=90)
        self.assertEqual(status, done.returncode, done.stdout + done.stderr)
        return done

    def report(self, *args, **options):
        return json.loads(self.ctl(*args, "--json", **options).stdout)

    def refused(self, cause, *args, **options):
        self.assertIn(cause, self.ctl(*args, status=1, **options).stderr)

    def doctor(self, *args, status=0):
        return {check["name"]: check["result"] for check in self.report("doctor", *args, status=status)["checks"]}

    def etcdctl(self, *args):
        return self.bed.etcdctl(*args).stdout

    def config(self, name, **changes):
        settings = {"etcd": self.bed.endpoints, "fs": self.bed.fs, "device": self.bed.device, **changes}
        path = self.bed.dir / f"{name}.toml"
        path.write_text("".join(f"{key} = {json.dumps(str(value))}\n" for key, value in settings.items()))
        return "--config", path
