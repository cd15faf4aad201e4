#!/usr/bin/env python3
"""The reference covers every command and option, and all references to and from the manual resolve."""

import fnmatch
import functools
import os
import pathlib
import re
import subprocess
import unittest

REPO = pathlib.Path(__file__).resolve().parents[2]
DOCS = REPO / "docs"
BIN = pathlib.Path(os.environ.get("ETCFS_BIN") or REPO / "build/bin")
PAGES = sorted([*REPO.glob("*.md"), *DOCS.rglob("*.md")])
OPTION = r"(?<![\w-])--?[A-Za-z][\w-]*"


def read(path):
    return path.read_text(encoding="utf-8", errors="replace")


@functools.cache
def sources():
    folders = (".ci", "bench", "deploy", "models", "packaging", "proto", "sim", "src", "tests")
    paths = [REPO / "dev", REPO / "CMakeLists.txt", *(p for folder in folders for p in (REPO / folder).rglob("*"))]
    texts = {path: read(path) for path in paths if path.is_file()}
    return {path: text for path, text in texts.items() if "\0" not in text}


def prose(page):
    return re.sub(r"^```.*?^```", "", read(page), flags=re.M | re.S)


def sections(page):
    """Maps each heading to the text before the next one."""
    parts = re.split(r"^#+ (.*)\n", prose(page), flags=re.M)
    return dict(zip(parts[1::2], parts[2::2]))


def links(page):
    for target in re.findall(r"\]\((?!\w+:)([^)]+)\)", prose(page)):
        path, _, anchor = target.partition("#")
        yield (page.parent / path).resolve() if path else page, anchor


def resolves(path, anchor):
    if not anchor or not path.exists():
        return path.exists()
    return anchor in {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in sections(path)}


@functools.cache
def help_text(program, *command):
    return subprocess.check_output([BIN / program, *command, "--help"], text=True)


def subcommands(*command):
    return re.findall(r"^  (\w\S*)", help_text(*command).partition("Subcommands:")[2], re.M)


def options(*command):
    """Includes the options of subcommands."""
    own = set(re.findall(OPTION, " ".join(re.findall(r"^  (-\S+)", help_text(*command), re.M))))
    return own.union(*(options(*command, name) for name in subcommands(*command))) - {"-h", "--help", "--version"}


class Reference(unittest.TestCase):
    def test_commands_and_their_options(self):
        page = sections(DOCS / "commands.md")
        documented = {title.split()[1]: text for title, text in page.items() if title.startswith("etcfsctl ")}
        self.assertEqual(set(documented), set(subcommands("etcfsctl")))
        common = set(re.findall(OPTION, page["Common options"]))
        self.assertEqual(common, options("etcfsctl", "status"))
        for command, text in documented.items():
            with self.subTest(command):
                self.assertEqual(options("etcfsctl", command) - common - set(re.findall(OPTION, text)), set())
                self.assertEqual(set(subcommands("etcfsctl", command)) - set(re.findall(r"\w+", text)), set())

    def test_csi_options(self):
        self.assertEqual(set(re.findall(OPTION, sections(DOCS / "commands.md")["etcfs-csi"])), options("etcfs-csi"))

    def test_daemon_options(self):
        table = sections(DOCS / "configuration.md")["Options of the daemon"]
        documented = re.findall(r"`-?([\w-]+)`", " ".join(re.findall(r"^\|[^|]*", table, re.M)))
        # The table lists the keys of the configuration file.
        keys = {option.lstrip("-") for option in options("etcfs")} - {"config", "keep-mount"} | {"mountpoint"}
        self.assertEqual(set(documented), keys)


class Links(unittest.TestCase):
    maxDiff = None

    def assert_all(self, references, valid):
        """Each reference is a tuple of the citing file and the arguments for `valid`."""
        self.assertTrue(references)
        self.assertEqual([" ".join(map(str, found)) for found in references if not valid(*found[1:])], [])

    def test_links_and_anchors(self):
        self.assert_all([(page, *link) for page in PAGES for link in links(page)], resolves)

    def test_the_index_leads_to_every_page(self):
        reached, pending = set(), {DOCS / "README.md"}
        while pending:
            reached.add(path := pending.pop())
            targets = path.iterdir() if path.is_dir() else (target for target, _ in links(path))
            pending |= {target for target in targets if DOCS in target.parents and target.exists()} - reached
        self.assertEqual(set(DOCS.rglob("*.md")) - reached, set())

    def test_paths_in_sources_and_messages(self):
        def valid(name, anchor):  # a decision may be cited by its number alone
            return resolves(DOCS / name, anchor) or any(DOCS.glob(name + "-*.md"))

        pattern = r"\b(?:docs/|(?=runbooks/\w))([\w/.-]*\w)(?:#([\w-]+))?"
        texts = sources() | {page: read(page) for page in PAGES}
        self.assert_all([(path, *found) for path, text in texts.items()
                         for found in re.findall(pattern, re.sub(r"https?://\S+", "", text))], valid)

    def test_design_sections_and_invariants(self):
        for pattern, page in ((r"design[\s/*]+sections? (\d+)(?: and (\d+))?", "architecture.md"),
                              (r"[( ](I\d+)(?:, (I\d+))?\)", "invariants.md")):
            defined = {re.match(r"\w*", title)[0] for title in sections(DOCS / page)}
            self.assert_all([(path, number) for path, text in sources().items() for found in re.findall(pattern, text)
                             for number in found if number], lambda number: number in defined)

    def test_cited_tests_exist(self):
        tests = [".".join(name) for text in sources().values()
                 for name in re.findall(r"^TEST\w*\((\w+),\s+(\w+)\)", text, re.M)]
        tests += [path.stem.replace("test_", "e2e.", 1) for path in (REPO / "tests/e2e").glob("test_*.py")]
        pattern = r"`(e2e\.[\w*]+|[A-Z]\w+\.[A-Z*][\w*]*)[` ]"
        self.assert_all([(page, name) for page in PAGES for name in re.findall(pattern, prose(page))],
                        lambda name: fnmatch.filter(tests, name))


if __name__ == "__main__":
    unittest.main()
