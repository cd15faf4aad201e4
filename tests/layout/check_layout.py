#!/usr/bin/env python3
"""Checks what the layout promises and no compiler sees. Prints one line per violation; exit 1 if any.

  order      a file includes only from its own folder and those before it
  libraries  grpc, fuse, uring and generated protobuf headers stand in no header outside their folder
  banned     words that would let time, chance or threads past the seams, direct watches of etcd,
             and errors in string parameters
  size       files of the product within 500 lines, tests and the simulator within 1,000
  pragma     every header has #pragma once
  own header x.cc includes x.h before anything else, so that x.h is known to stand alone
             (headers without a source are compiled alone, see CMakeLists.txt)
  folders    at most 20 sources in one folder
  classes    a class of src/fs, with its nested classes, defines its members in at most three sources
  fixtures   src has no test fixtures, and only its _test.cc files include test code
  locks      the lock service knows no filesystem schema, calls etcd only in its store, and has a pure policy
  fs order   the same order rule for the folders of src/fs; none of them includes the whole Filesystem
  kernel     the rest of src/fs reaches the kernel's caches only through kernel/coherence.h
  forwarding at most 40 files outside the modules of forwarding and loans name them in their code
  bodies     the body of an operation knows neither the local kernel nor its requests and handles
  records    only Transaction writes or deletes the keys of inodes, entries and extents, and only src/fs/file
             stages changes of a record
  device     only ExtentReader reads file data from the device
  trees      Filesystem reaches an operation only through tree_of() or for_change(), which know about snapshots

Before that it shows on small examples that each rule can fail.
"""

import pathlib
import re
import sys
import tempfile

ORDER = ("base", "input", "rt", "meta", "block", "os", "volume", "replica", "check", "peer", "cluster", "fs", "fuse",
         "daemon")
LEAVES = {"ctl": "fs", "csi": "fs"}  # a leaf and the last folder that it may use

FS_ORDER = ("permissions", "durability", "lifecycle", "cache", "store", "quota", "file", "damage", "open", "kernel",
            "load", "request", "advisory", "lifetime", "handoff", "bodies", "forward", "routing", "attributes", "data",
            "namespace", "rejoin", "mount", "jobs", "snapshots", "volumes")

KERNEL_HEADERS = ("fs/kernel/coherence.h", "fs/kernel/kernel_cache.h")  # the interface, and the seam below it
KERNEL_WIRING = ("src/fs/components.h", "src/fs/filesystem.h")

# mkfs, fsck and restore work on a filesystem that nobody has mounted, and a volume is loaded before it has a name.
RECORD_WRITERS = ("src/fs/store/transaction.cc", "src/ctl/mkfs_etcd.cc", "src/check/repair/", "src/meta/schema/",
                  "src/volume/", "src/ctl/backup/", "src/fs/volumes/volume_loader.cc")
RECORD_WRITERS += ("src/ctl/dump/tree.cc",)  # writes a manifest
RECORD_KEY = (r"(?:(?:meta::)?extents_key|"
              r"[\w.>()-]*?\bkeys_?(?:\(\))?\.(?:inode|family_inodes|dirent|entries|extents|extents_of))\(")
RECORD_VALUE = r"\bencode\(\s*(?:meta::(?:Dirent|Inode)\b|[\w.>-]*\brec\s*\))"
MUTATION = r"(?:\b(?:put|erase|PutOp|DeleteOp|Mutation)|\bmutations(?:\.\w+|\s*=))\s*[({][\s{]*(?:\.key = )?"

# ExtentReader, the decorators of Device, and the readers of snapshot tokens and manifests.
# Block 0 holds no file data, so any file may read it. qualify reads a disk that has no filesystem.
DEVICE_READERS = ("src/block/extent_reader.cc", "src/cluster/fencing/monitored_device.h",
                  "src/cluster/health/retrying_device.cc",
                  "src/volume/stored_manifest.cc", "src/check/manifests.cc", "src/ctl/backup/backup_file.cc",
                  "src/ctl/qualify/scratch_area.cc")

# The operations that are the same for live files and snapshots.
BOTH_TREES = ("flush", "release", "getlk", "setlk", "known_attributes")

# Headers of a library, and the folders whose own headers may include them. Sources (.cc) of other
# folders may not either, but for the daemon's start-up, which hands over to them.
LIBRARIES = (
    (re.compile(r"^(grpc|grpcpp|grpc\+\+)/|\.grpc\.pb\.h$"), ("src/meta/etcd", "src/csi")),
    (re.compile(r"\.pb\.h$"), ("src/meta/schema", "src/meta/etcd", "src/csi")),
    (re.compile(r"^google/protobuf/"), ("src/meta/schema", "src/meta/etcd")),
    (re.compile(r"^(fuse3/)?fuse(_lowlevel|_kernel|_opt|_common)?\.h$"), ()),
    (re.compile(r"^liburing"), ("src/block",)),
)

# Real implementations of seams own OS threads and the OS's clocks; nothing else does.
# The CSI driver is a client of a mount and is never simulated.
SEAMS = ("src/rt/", "src/csi/", "src/meta/etcd/", "src/block/uring", "src/fuse/", "src/daemon/supervisor",
         "src/daemon/main.cc", "src/os/")
BANNED = (
    ("std::thread", re.compile(r"\bstd::j?thread\b"), SEAMS),
    ("std::mutex", re.compile(r"\bstd::(recursive_|shared_|timed_)?mutex\b|\bstd::condition_variable"),
     SEAMS + ("src/base/log.cc",)),
    ("now() of a clock", re.compile(r"\w+_clock::now\b|\bclock_gettime\b|\bgettimeofday\b"
                                    r"|(?<![\w.:>])time\(\s*(nullptr|NULL|0)\s*\)"), SEAMS),
    ("sleep", re.compile(r"\bstd::this_thread\b|(?<![\w:.>])(u|nano)?sleep\("), SEAMS),
    ("rand", re.compile(r"(?<![\w:.>])s?rand\(|\bstd::(random_device|mt19937)|\bgetrandom\("),
     SEAMS + ("src/ctl/",)),
    ("Kv::watch; use meta::RecoveringWatch",
     re.compile(r"\b(kv_?|kv\(\))(\.|->)watch\(|\bmeta::Watch\b"), ("src/meta/",)),
    ("getenv", re.compile(r"\bgetenv\("), ("src/daemon/", "src/ctl/")),
    ("an error message outside the Result", re.compile(r"[(,]\s*std::string[&*] (why|error|message|cause)\b"), ()),
)
# What the lock service may not use: its description and pattern, the files concerned, and the exceptions.
LOCK_RULES = (
    ("a filesystem key",
     re.compile(r'\bkeys_?(\.|->)(?!(lock|grant|want|family_(lock|want)s|parse_(lock|want))\(|all\("(lock|want)"\))'),
     "src/cluster/locks/lock_store.", ()),
    ("a filesystem record", re.compile(r"\bmeta::((en|de)code_(?!lock\b|epoch\b)|Inode|Dirent|Extent)|kRenameFamily"),
     "src/cluster/lock", ()),
    ("etcd outside the store", re.compile(r"\bmeta::(Kv|Keys|Txn)\b"),
     "src/cluster/locks/", ("src/cluster/locks/lock_store.",)),
    ("etcd outside the store", re.compile(r"\b(kv|keys)_?(\.|->)\w+\("), "src/cluster/lock_", ()),
    ("the runtime in the policy", re.compile(r"\brt::"), "src/cluster/locks/handoff_policy.", ()),
)
MAX_LINES, MAX_TEST_LINES = 500, 1000
MAX_SOURCES = 20
MAX_CLASS_SOURCES = 3
MAX_FORWARDING_USERS = 40
FORWARDING_MODULE = re.compile(r"forward|routing/|sharing/|loan|lender|borrower|receipts")  # in the file's path
FORWARDING_WORD = re.compile(r"(?i)forward(?!ingKv)(?:ed|er|ing|::)|loan|receipt")
# A definition starts in the first column. The group is the outermost class of the function's name.
MEMBER_DEFINITION = re.compile(r"^(?!\s)(?:[^=({\n]|\([^()\n]*\))*?\b([A-Z]\w*)(?:<[^<>\n]*>)?(?:::\w+)*"
                               r"::(?:~?\w+|operator[^(\n]+)\(", re.M)
WAIVER = re.compile(r"//\s*layout:\s*(\S.*)$")  # on the line itself, with the reason


def strip_code(text):
    """Comments and string contents blanked, line numbers kept."""
    def blank(match):
        return re.sub(r"[^\n]", " ", match.group(0)) if match.group(0).startswith("/") else '""'
    return re.sub(r'//[^\n]*|/\*.*?\*/|"(?:\\.|[^"\\\n])*"', blank, text, flags=re.S)


def may_use(folder):
    if folder in LEAVES:
        return ORDER[:ORDER.index(LEAVES[folder]) + 1] + (folder,)
    return ORDER[:ORDER.index(folder) + 1]


def check_lock_service(name: str, lines: list[str]) -> list[str]:
    return [f"{name}:{number}: locks: {what}"
            for what, pattern, scope, exceptions in LOCK_RULES
            if name.startswith(scope) and not name.startswith(exceptions)
            for number, line in enumerate(lines, 1) if pattern.search(line.partition("//")[0])]


def fs_order_violations(name: str, includes: list[str]) -> list[str]:
    wiring = ("src/fs/filesystem.cc", "src/fs/filesystem_lifecycle.cc", "src/fs/volume_components.h", "src/fs/live_tree.h")
    forbidden = [] if name in wiring else ["fs/components.h", "fs/volume_components.h", "fs/live_tree.h"]
    if match := re.match(r"src/fs/(\w+)/", name):
        if match[1] not in FS_ORDER:
            return [f"{name}: fs order: folder {match[0]} has no place in the order"]
        forbidden += ["fs/filesystem.h"] + [f"fs/{later}/" for later in FS_ORDER[FS_ORDER.index(match[1]) + 1:]]
    return [f"{name}: fs order: may not include {target}" for target in includes if target.startswith(tuple(forbidden))]


def kernel_violations(name: str, includes: list[str], code: str) -> list[str]:
    if name.startswith("src/fs/kernel/") or name in KERNEL_WIRING:
        return []
    allowed = KERNEL_HEADERS + (("fs/kernel/forwarding_coherence.h",) if name.startswith("src/fs/forward/") else ())
    found = [target for target in includes if target.startswith("fs/kernel/") and target not in allowed]
    if name.startswith("src/fs/"):
        found += re.findall(r"\b(?:KernelCache|KernelParts|PendingIo|FoundNames)\b", code)
    return [f"{name}: kernel: use KernelCoherence instead of {what}" for what in found]


def body_violations(name: str, code: str) -> list[str]:
    local = r"\b(?:KernelCoherence|Caller|RequestContext|ReplyCache|FileOpener|Handle|handle)\b"
    found = re.findall(local, code) if name.startswith("src/fs/bodies/") else []
    return [f"{name}: bodies: {what} belongs to the kernel's side of the operation" for what in found]


def record_violations(name: str, code: str) -> list[str]:
    """Finds encoded records, and mutations whose key is built in place or held in a variable."""
    if name.startswith(RECORD_WRITERS):
        return []
    variables = re.findall(rf"(?<![.\w])(\w+)\s*=\s*{RECORD_KEY}", code)
    keys = "|".join([RECORD_KEY] + [rf"(?:std::move\()?{variable}\b" for variable in variables])
    lines = {code.count("\n", 0, m.start()) + 1 for m in re.finditer(f"{MUTATION}(?:{keys})|{RECORD_VALUE}", code)}
    if not name.startswith(("src/fs/file/", "src/fs/cache/inode_state.h")):
        lines |= {code.count("\n", 0, m.start()) + 1 for m in re.finditer(r"\bFileRecord\b", code)}
    return [f"{name}:{line}: records: use fs::Transaction" for line in sorted(lines)]


def device_violations(name: str, code: str, header: str) -> list[str]:
    """Finds read(offset, buffer) on anything that is named like a device or declared as one."""
    if name in DEVICE_READERS:
        return []
    names = "|".join([r"\w*device\w*"] + re.findall(r"Device\b[\s&*>]+(\w+)", code + header))
    reads = re.finditer(rf"\b(?:{names})[()]*\s*(?:\.|->)read\((?!0,|\w+\))", code)
    lines = [code.count("\n", 0, read.start()) + 1 for read in reads]
    return [f"{name}:{line}: device: use block::ExtentReader" for line in lines]


def tree_violations(name: str, code: str) -> list[str]:
    if name != "src/fs/filesystem.cc":
        return []
    calls = re.findall(r"(?:impl_->|\bc\.)\w+_ops?\.(\w+)", code)
    return [f"{name}: trees: {call}() bypasses tree_of() and for_change()" for call in calls if call not in BOTH_TREES]


def class_violations(sources: dict[str, str]) -> list[str]:
    """Finds the classes whose member functions are spread too widely. `sources` maps file names to their text."""
    homes: dict[str, set[str]] = {}
    for name, text in sources.items():
        if name.startswith("src/fs/"):
            code = strip_code(text)
            namespace = "".join(re.findall(r"^namespace ([\w:]+) \{", code, flags=re.M)[:1])
            for owner in MEMBER_DEFINITION.findall(code):
                homes.setdefault(f"{namespace}::{owner}", set()).add(name)
    return [f"{owner}: classes: members in {len(names)} sources, at most {MAX_CLASS_SOURCES}: {' '.join(sorted(names))}"
            for owner, names in sorted(homes.items()) if len(names) > MAX_CLASS_SOURCES]


def forwarding_users(sources: dict[str, str]) -> list[str]:
    return [name for name, text in sorted(sources.items())
            if name.startswith("src/") and not name.endswith("_test.cc") and not FORWARDING_MODULE.search(name)
            and FORWARDING_WORD.search(strip_code(text))]


def check_file(root, path, out):
    name = path.relative_to(root).as_posix()
    raw = path.read_text(errors="replace")
    code = strip_code(raw)
    raw_lines = raw.splitlines()
    test = name.endswith("_test.cc")
    in_src = name.startswith("src/")
    folder = name.split("/")[1] if in_src else None
    if in_src and folder not in ORDER and folder not in LEAVES:
        out.append(f"{name}: folder src/{folder} has no place in the order")
        return
    if in_src and not test and re.search(r"(^|_)(test|fixture|fake|mock)s?(_|$)", path.stem):
        out.append(f"{name}: fixtures: test support belongs in tests/fixtures or sim/fakes")
    own = path.with_suffix(".h")
    includes = re.findall(r'^\s*#\s*include\s*[<"]([^>"]+)[>"]', raw, flags=re.M)
    if path.suffix == ".cc" and own.exists() and includes[:1] != [name.removeprefix("src/")[:-3] + ".h"]:
        out.append(f"{name}: own header: the first include is not {own.name}")
    for number, line in enumerate(raw_lines, 1):
        m = re.match(r'\s*#\s*include\s*[<"]([^>"]+)[>"]', line)
        if not m or WAIVER.search(line):
            continue
        target = m.group(1)
        first = target.removeprefix("src/").split("/")[0]
        if in_src and first in ORDER + tuple(LEAVES) and "/" in target and first not in may_use(folder):
            out.append(f"{name}:{number}: order: {folder} may not include {target}")
        if in_src and not test and target.startswith("sim/"):
            out.append(f"{name}:{number}: order: product code may not include {target}")
        if in_src and not test and target.startswith(("tests/", "gtest/", "gmock/")):
            out.append(f"{name}:{number}: fixtures: only a _test.cc may include {target}")
        for pattern, homes in LIBRARIES:
            home = any(name.startswith(h + "/") or name.rpartition("/")[0] == h for h in homes)
            if pattern.search(target) and path.suffix == ".h" and not home:
                out.append(f"{name}:{number}: libraries: {target} in a header outside {', '.join(homes)}")
    if in_src and not test:
        out += check_lock_service(name, raw_lines)
        out += fs_order_violations(name, includes) + record_violations(name, code) + tree_violations(name, code)
        out += kernel_violations(name, includes, code) + body_violations(name, code)
        out += device_violations(name, code, strip_code(own.read_text()) if own.exists() else "")
        for number, line in enumerate(code.splitlines(), 1):
            for word, pattern, allowed in BANNED:
                if pattern.search(line) and not name.startswith(allowed) \
                        and not WAIVER.search(raw_lines[number - 1]):
                    out.append(f"{name}:{number}: banned: {word}")
    limit = MAX_LINES if in_src and not test else MAX_TEST_LINES
    if len(raw_lines) > limit:
        out.append(f"{name}: size: {len(raw_lines)} lines, at most {limit}")
    if path.suffix == ".h" and "#pragma once" not in raw:
        out.append(f"{name}: pragma: no #pragma once")


def check(root):
    out = []
    files = sorted(p for top in ("src", "sim", "tests", "bench") for p in (root / top).rglob("*")
                   if p.suffix in (".h", ".cc"))
    folders = {}
    for path in files:
        check_file(root, path, out)
        if path.suffix == ".cc" and not path.name.endswith("_test.cc"):
            folders.setdefault(path.parent, []).append(path)
    for folder, sources in sorted(folders.items()):
        if len(sources) > MAX_SOURCES:
            out.append(f"{folder.relative_to(root)}: folders: {len(sources)} sources, at most {MAX_SOURCES}")
    out += class_violations({path.relative_to(root).as_posix(): path.read_text(errors="replace")
                             for sources in folders.values() for path in sources})
    users = forwarding_users({path.relative_to(root).as_posix(): path.read_text(errors="replace") for path in files})
    if len(users) > MAX_FORWARDING_USERS:
        out.append(f"src: forwarding: named in {len(users)} files, at most {MAX_FORWARDING_USERS}: {' '.join(users)}")
    return files, out


def self_test():
    cases = {
        "src/base/a.h": ('#pragma once\n#include "rt/rt.h"\n', "order"),
        "src/ctl/a.cc": ('#include "fuse/session.h"\n', "order"),
        "src/fs/a.cc": ('#include "sim/fakes/kv.h"\n', "order"),
        "src/cluster/a.h": ("#pragma once\n#include <grpcpp/grpcpp.h>\n", "libraries"),
        "src/fs/b.h": ('#pragma once\n#include "etcfs.pb.h"\n', "libraries"),
        "src/fs/c.h": ("#pragma once\n#include <fuse3/fuse_lowlevel.h>\n", "libraries"),
        "src/cluster/b.cc": ("std::thread t;\n", "banned"),
        "src/cluster/c.cc": ("auto t = std::chrono::steady_clock::now();\n", "banned"),
        "src/cluster/d.cc": ("std::mutex m;\n", "banned"),
        "src/cluster/e.cc": ("usleep(5);\n", "banned"),
        "src/cluster/f.cc": ("int r = rand();\n", "banned"),
        "src/cluster/g.cc": ('auto* e = getenv("X");\n', "banned"),
        "src/block/a.cc": ("auto watch = session.kv().watch(key);\n", "RecoveringWatch"),
        "src/block/b.cc": ("bool open(int fd, std::string& why);\n", "banned"),
        "src/cluster/locks/lock_store.cc": ("auto key = keys_.inode(ino);\n", "a filesystem key"),
        "src/cluster/locks/a.cc": ("auto inode = meta::decode_inode(value);\n", "a filesystem record"),
        "src/cluster/locks/b.cc": ("const meta::Keys& names;\n", "etcd outside the store"),
        "src/cluster/lock_service.cc": ("auto key = keys.inode(ino);\n", "etcd outside the store"),
        "src/cluster/locks/handoff_policy.cc": ("auto t = rt::now();\n", "the runtime in the policy"),
        "src/base/b.h": ("int x;\n", "pragma"),
        "src/base/c.cc": ("\n" * 501, "size"),
        "src/fs/d.h": ('#pragma once\n#include "tests/fixtures/a.h"\n', "fixtures"),
        "src/fs/e.h": ("#pragma once\n#include <gtest/gtest.h>\n", "fixtures"),
        "src/fs/test_image.h": ("#pragma once\n", "fixtures"),
        "src/fs/cache/a.cc": ('#include "fs/load/a.h"\n', "fs order"),
        "src/fs/data/a.cc": ('#include "fs/filesystem.h"\n', "fs order"),
        "src/fuse/a.cc": ('#include "fs/components.h"\n', "fs order"),
        "src/fs/data/b.cc": ('#include "fs/kernel/pending_io.h"\n', "kernel"),
        "src/fs/data/d.cc": ('#include "fs/kernel/forwarding_coherence.h"\n', "kernel"),
        "src/fs/data/c.cc": ("KernelCache& kernel;\n", "kernel"),
        "src/fs/bodies/a.cc": ("void f(const Caller& caller);\n", "bodies"),
        "src/fs/odd/a.cc": ("\n", "fs order"),
        "src/fs/f.cc": ("step.erase(\n  d_.keys.dirent(d, n));\n", "records"),
        "src/fs/g.cc": ("auto k = keys_.inode(i);\nstep.put(std::move(k), v);\n", "records"),
        "src/fs/h.cc": ("out.push_back({k, meta::encode(file->rec)});\n", "records"),
        "src/fs/j.cc": ("FileRecord(*file).resize(0);\n", "records"),
        "src/cluster/h.cc": ("meta::DeleteOp{job.keys().extents(i, 0)};\n", "records"),
        "src/fs/filesystem.cc": ("return impl_->link_ops.unlink(caller, parent, name);\n", "trees"),
        "src/fs/i.cc": ("d_.device.read(at, into);\n", "device"),
        "src/ctl/b.cc": ("void f(block::Device* disk) { disk->read(4096, into); }\n", "device"),
        "src/odd/a.cc": ("\n", "no place in the order"),
    }
    fine = {
        "src/fs/load/a.cc": '#include "fs/cache/a.h"\nrange({.key = keys.inode(i)}); step.erase(keys.plock(i));\n',
        "src/daemon/a.cc": "device.read(0, first.span());\n",
        "src/rt/a.cc": "std::thread t; std::mutex m;\n",
        "src/meta/etcd/a.h": "#pragma once\n#include <grpcpp/grpcpp.h>\n",
        "src/cluster/a.cc": '// std::thread in a comment\nauto s = "std::mutex"; auto t = rt::now();\n',
        "src/cluster/a_test.cc": '#include "sim/fakes/kv.h"\n',
        "src/cluster/b.cc": "std::thread t;  // layout: a reason\n",
        "src/ctl/a.cc": '#include "fs/types.h"\n',
    }
    for name, (text, wanted) in cases.items():
        found = check_one(name, text)
        if not any(wanted in f for f in found):
            sys.exit(f"self-test: {name} should break rule '{wanted}', found {found}")
    for name, text in fine.items():
        found = check_one(name, text)
        if found:
            sys.exit(f"self-test: {name} should pass, found {found}")
    self_test_classes()
    self_test_forwarding()


def self_test_forwarding():
    most = {f"src/cluster/a{n}.h": "#pragma once\nbool forwarded;\n" for n in range(MAX_FORWARDING_USERS)}
    for name, text, breaks in (("src/cluster/b.cc", "LoanClient* client;", True),
                               ("src/cluster/b.cc", "f(std::forward<T>(x));  // a loan", False),
                               ("src/cluster/lender.cc", "LoanClient* client;", False)):
        found = check_files({**most, name: text})
        if bool(found) != breaks:
            sys.exit(f"self-test: {text!r} in {name} should {'break' if breaks else 'pass'}, found {found}")


def self_test_classes():
    three = {f"src/fs/data/{name}.cc": f"void A::{name}() {{}}\n" for name in "abc"}
    members = ("A::A(int x) {}", "A::~A() = default;", "Result<B::C> A::d() {", "void A::Impl::d() {",
               "bool A::operator==(const A& a) const {", "std::function<void(int)> A::d() {", "B::C\nA::d() {")
    others = ("A::C B::d() {", "int d() { return A::a(); }", "void d() {\n  A::a();\n}", "const int x = A::a();",
              "static_assert(A::a());", "// void A::d() {", "namespace other {\nvoid A::d() {")
    fourth = [("src/fs/open/d.cc", text, text in members) for text in members + others]
    fourth += [(name, "void A::d() {", False) for name in ("src/fs/d_test.cc", "src/cluster/d.cc")]
    for name, text, breaks in fourth:
        found = check_files({**three, name: text})
        if any("classes" in f for f in found) != breaks:
            sys.exit(f"self-test: {text!r} in {name} should {'break' if breaks else 'pass'} 'classes', found {found}")


def check_one(name, text):
    return check_files({name: text})


def check_files(texts):
    with tempfile.TemporaryDirectory() as d:
        for name, text in texts.items():
            path = pathlib.Path(d) / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        return check(pathlib.Path(d))[1]


def main():
    self_test()
    root = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else __file__).resolve()
    if len(sys.argv) < 2:
        root = root.parents[2]
    files, out = check(root)
    print("\n".join(out) or f"{len(files)} files keep to the layout")
    return 1 if out or not files else 0


if __name__ == "__main__":
    sys.exit(main())
