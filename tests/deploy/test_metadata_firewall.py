#!/usr/bin/env python3
"""The rules of the Terraform module's firewall. They are loaded into an empty network namespace and only listed."""

import json
import pathlib
import sys
import tempfile
import unittest
from unittest import mock

from testbed import REPO, run

sys.dont_write_bytecode = True
sys.path.append(str(REPO / "deploy/terraform/boot"))
import firewall  # noqa: E402
import instance  # noqa: E402


def rejections(uids):
    return [[{"match": {"op": "==", "left": {"payload": {"protocol": protocol, "field": "daddr"}}, "right": address}},
             {"match": {"op": "!=", "left": {"meta": {"key": "skuid"}}, "right": uids}},
             {"reject": {"type": kind, "expr": "port-unreachable"}}]
            for protocol, address, kind in (("ip", "169.254.169.254", "icmp"), ("ip6", "fd00:ec2::254", "icmpv6"))]


class Firewall(unittest.TestCase):
    def setUp(self):
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def loaded(self, kind, *settings):
        """The objects of that kind after each setting has been loaded in turn, beside another program's table."""
        for number, uids in enumerate(settings):
            (self.dir / f"{number}.nft").write_text(firewall.rules(uids))
        script = "nft add table inet other; for file in *.nft; do nft --file $file; done; nft --json list ruleset"
        listing = json.loads(run(["unshare", "--net", "sh", "-ec", script], cwd=self.dir).stdout)
        return [item[kind] for item in listing["nftables"] if kind in item]

    def test_only_root_is_allowed_by_default(self):
        self.assertEqual(rejections(0), [rule["expr"] for rule in self.loaded("rule", [])])
        chain, = self.loaded("chain", [])
        self.assertEqual(("filter", "output", "accept"), (chain["type"], chain["hook"], chain["policy"]))

    def test_a_new_allow_list_replaces_the_old_one(self):
        self.assertEqual(rejections({"set": [0, 33, 1001]}),
                         [rule["expr"] for rule in self.loaded("rule", [5], [1001, 33, 1001])])

    def test_turning_it_off_leaves_other_tables(self):
        self.assertEqual(["other"], [table["name"] for table in self.loaded("table", [], None)])

    def test_an_instance_that_never_had_it_stays_untouched(self):
        self.enterContext(mock.patch.object(firewall, "RULES", self.dir / "rules"))
        self.enterContext(mock.patch.multiple(instance, UNITS=self.dir, require_packages=mock.DEFAULT))
        commands = self.enterContext(mock.patch.object(firewall, "run"))
        firewall.apply(None)
        self.assertEqual(([], []), (list(self.dir.iterdir()), commands.mock_calls))
        for uids in ([1001], None):
            firewall.apply(uids)
            self.assertEqual(firewall.rules(uids), firewall.RULES.read_text())
        self.assertEqual(firewall.UNIT, (self.dir / firewall.SERVICE).read_text())
        each_time = [mock.call("systemctl", verb, firewall.SERVICE) for verb in ("enable", "reload-or-restart")]
        self.assertEqual(each_time * 2, commands.mock_calls)


if __name__ == "__main__":
    unittest.main()
