#!/usr/bin/env python3
"""The man pages and the bash completion agree with the programs."""

import os
import pathlib
import re
import subprocess
import unittest

REPO = pathlib.Path(__file__).resolve().parents[2]
BIN = pathlib.Path(os.environ.get("ETCFS_BIN") or REPO / "build/bin")


def output(*argv):
    return subprocess.check_output(argv, text=True)


def commands():
    """Taken from an error message, so that it does not depend on the layout of --help."""
    message = subprocess.run([BIN / "etcfsctl", "nonsense"], capture_output=True, text=True).stderr
    return re.search(r"the commands are (.*) \(", message)[1].split(", ")


def options(program, *command):
    """Newer versions of CLI11 put the long names into a column of their own."""
    terms = re.findall(r"^ {2,12}(-\S+(?:(?<=,) +-\S+)*)", output(BIN / program, *command, "--help"), re.M)
    return set(re.findall(r"--[\w-]+", " ".join(terms)))


def man_page(name):
    return output(REPO / "deploy/man/generate", BIN, name, "/usr").replace("\\-", "-")


def documented(text):
    return set(re.findall(r"--[\w-]+", " ".join(re.findall(r"^\.TP\n(.*)", text, re.M))))


def complete(program, *words):
    script = ('. "$0"; COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)); '
              '_etcfs "$1" "${@: -1}" "${@: -2:1}"; echo ${COMPREPLY[@]}')
    return set(output("bash", "-c", script, REPO / "deploy/completion/etcfs.bash", BIN / program, *words).split())


class HelpTexts(unittest.TestCase):
    def test_daemon_options(self):
        page = man_page("etcfs")
        self.assertEqual(documented(page), options("etcfs"))
        self.assertEqual(complete("etcfs", "--"), options("etcfs"))
        self.assertRegex(page, r"\\fB--ttl DURATION\\fR \(default: 3s?\)\\fR\n\\&[A-Z]")

    def test_commands_and_their_options(self):
        sections = dict(re.findall(r"^\.SS etcfsctl (\S+)\n(.*?)(?=^\.S[SH])", man_page("etcfsctl"), re.M | re.S))
        self.assertCountEqual(sections, commands())
        self.assertEqual(complete("etcfsctl", ""), set(sections))
        for command, text in sections.items():
            with self.subTest(command):
                expected = options("etcfsctl", command)
                self.assertEqual(documented(text) | {"--help"}, expected)
                self.assertEqual(complete("etcfsctl", command, "--"), expected)

    def test_completion_of_values(self):
        self.assertEqual(complete("etcfsctl", "--fs", "data", "mk"), {"mkfs"})
        self.assertEqual(complete("etcfs", "--log-level", "=", "w"), {"warn"})
        self.assertEqual(complete("etcfsctl", "--config", ""), set())  # bash then completes a path

    def test_install_guide_lists_the_build_dependencies(self):
        needed = re.search(r"^build_packages=\((.*?)\)", (REPO / "dev").read_text(), re.M | re.S)[1].split()
        self.assertEqual(set(needed) - set((REPO / "docs/install.md").read_text().split()), {"ccache", "ninja-build"})


if __name__ == "__main__":
    unittest.main()
