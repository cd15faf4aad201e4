#!/usr/bin/env python3
"""deploy/fence/ebs-force-detach with a false `aws` on the PATH, which keeps an attachment in a file."""

import pathlib
import shutil
import subprocess
import tempfile
import unittest

AGENT = pathlib.Path(__file__).resolve().parents[2] / "deploy" / "fence" / "ebs-force-detach"

AWS = r"""#!/bin/bash
# State: a line "INSTANCE STATE" per attachment in $DIR/volume; calls are written down.
# Each line of $DIR/VERB replaces one reply: "stale" (as before the attach), "attached", or an error code.
args="$*" verb=$2
echo "$args" >> "$DIR/calls"
refuse() { echo "An error occurred ($1) when calling the operation: $2" >&2; exit 254; }
state_of() { sed -n "s/^$1 //p" "$DIR/volume"; }
[ -e "$DIR/broken" ] && { rm "$DIR/broken"; exit 255; }
[[ $args =~ i-0[0-9a-f]+ ]] && instance=$BASH_REMATCH state=$(state_of "$instance")
if [ -s "$DIR/$verb" ]; then
  read -r fault < "$DIR/$verb"
  sed -i 1d "$DIR/$verb"
  case $fault in stale) state= ;; attached) echo attached; exit ;; *) refuse "$fault" ;; esac
fi
case $args in
  *describe-instances*)
    case $args in
      *Values=ip-10-0-0-5,ip-10-0-0-5.*) named="i-0abc" ;;
      *Values=two,*) named="i-0abc i-0def" ;;
      *Values=unrelated,*) named="i-0fff" ;;
      *Values=in-two-vpcs,*) named="i-0abc i-0fff" ;;
    esac
    for i in $named; do
      [[ $args != *volume-id,Values=vol-1* || $(state_of $i) =~ attached|detaching ]] && found+=($i)
    done
    IFS=$'\t'; echo "${found[*]}" ;;
  *describe-volumes*vol-1*) echo "$state" ;;
  *detach-volume*--force*--instance-id*)
    case $state in
      attached) sed -i "s/^$instance .*/$instance detaching/" "$DIR/volume" ;;
      detaching) sed -i "s/^$instance .*/$instance detached/" "$DIR/volume" ;;
      *) [[ $(<"$DIR/volume") =~ attached|detaching ]] && refuse InvalidAttachment.NotFound
         refuse IncorrectState "Volume 'vol-1' is in the 'available' state." ;;
    esac
    echo detaching ;;
  *) exit 254 ;;
esac
"""


class EbsForceDetach(unittest.TestCase):
    def setUp(self):
        self.tmp = tempfile.TemporaryDirectory()
        self.addCleanup(self.tmp.cleanup)
        self.dir = pathlib.Path(self.tmp.name)
        aws = self.dir / "aws"
        aws.write_text(AWS)
        aws.chmod(0o755)
        # This directory is the whole PATH, so that the agent cannot reach a real AWS CLI.
        for tool in ("basename", "ln", "mkdir", "readlink", "rm", "sed", "sha256sum", "sleep", "tr"):
            (self.dir / tool).symlink_to(shutil.which(tool))
        self.volume = self.dir / "volume"
        self.volume.write_text("i-0abc attached\ni-0def attached\n")

    def fence(self, node="a", host="ip-10-0-0-5", timeout=20, **env):
        env = {"PATH": str(self.dir), "DIR": str(self.dir), "ETCFS_HOST": host,
               "EBS_VOLUME_ID": "vol-1", "EBS_PAUSE_S": "0", "EBS_STATE_DIR": str(self.dir / "state"), **env}
        return subprocess.run([AGENT, node, "3"], env=env, timeout=timeout, capture_output=True, text=True)

    def calls(self, what):
        return [c for c in (self.dir / "calls").read_text().splitlines() if what in c]

    def test_detaches_that_instance_and_waits_until_it_is(self):
        done = self.fence()
        self.assertEqual(0, done.returncode, done.stderr)
        self.assertEqual("i-0abc detached\ni-0def attached\n", self.volume.read_text())
        self.assertEqual(0, self.fence().returncode)  # once more
        self.assertEqual(1, self.fence(ETCFS_BOOT_ID="another").returncode)

    def assert_fences(self, **options):
        done = self.fence(**options)
        self.assertEqual(0, done.returncode, done.stderr)
        self.assertEqual("i-0abc detached\ni-0def attached\n", self.volume.read_text())

    def test_stale_replies_are_no_proof(self):
        (self.dir / "describe-volumes").write_text("stale\n" * 20)
        (self.dir / "detach-volume").write_text("stale\nstale\nRequestLimitExceeded\nstale\nstale\n")
        self.assert_fences()

    def test_a_refused_detach_is_no_proof(self):
        (self.dir / "describe-volumes").write_text("stale\n" * 20)
        (self.dir / "detach-volume").write_text("UnauthorizedOperation\n" * 3 + "IncorrectState\n" * 3)
        self.assert_fences()

    def test_an_attachment_that_reappears_resets_the_count(self):
        (self.dir / "describe-volumes").write_text("stale\nstale\nattached\n")
        self.assert_fences()
        self.assertEqual(6, len(self.calls("describe-volumes")))

    def test_a_stuck_detach_is_forced(self):
        self.volume.write_text("i-0abc detaching\ni-0def attached\n")
        self.assert_fences()

    def test_a_name_in_two_vpcs_means_the_attached_instance(self):
        self.assert_fences(host="in-two-vpcs")

    def test_a_volume_without_attachments_is_fenced(self):
        self.volume.write_text("")
        self.assertEqual(0, self.fence(node="i-0abc").returncode)

    def test_an_instance_id_needs_no_search(self):
        self.assertEqual(0, self.fence(node="i-0def", host="").returncode)
        self.assertEqual("i-0abc attached\ni-0def detached\n", self.volume.read_text())

    def test_the_recorded_instance_id_overrides_misleading_names(self):
        self.assert_fences(node="i-0def", host="i-0def", ETCFS_INSTANCE_ID="i-0abc")
        self.assert_fences(host="elsewhere", ETCFS_INSTANCE_ID="i-0abc")  # as from another survivor
        self.assertEqual([], self.calls("describe-instances"))

    def test_what_is_not_known_is_no_success(self):
        for host in ("elsewhere", "two", "", "unrelated", "in-two-vpcs,*"):
            self.assertEqual(1, self.fence(host=host).returncode)
        self.assertEqual(1, self.fence(EBS_VOLUME_ID="", ETCFS_DEVICE="/dev/null").returncode)
        self.assertEqual("i-0abc attached\ni-0def attached\n", self.volume.read_text())

    def test_an_error_of_aws_is_no_answer(self):
        (self.dir / "broken").touch()
        self.assertEqual(0, self.fence(node="i-0abc").returncode)
        self.assertEqual("i-0abc detached\ni-0def attached\n", self.volume.read_text())


if __name__ == "__main__":
    unittest.main(verbosity=2)
