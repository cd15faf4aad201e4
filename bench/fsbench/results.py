"""The JSON document of a run: loading, saving, combining and comparing."""

import json
import os
import statistics
from collections.abc import Iterable
from typing import Any

Document = dict[str, Any]
Metric = dict[str, Any]

# The names of the results of each group of workloads, in the order of the tables.
METRICS = {group: names.split() for group, names in {
    "meta": """create_empty create_mt4 create_4k stat_cold stat_warm readdir_stat_cold readdir_stat_warm readdir_warm
        open_close_warm chmod utimes rename_same_dir rename_cross_dir unlink mkdir rmdir hardlink symlink readlink""",
    "tree": """untar untar_sync du_cold du_warm find_cold grep_cold grep_warm rm_rf git_add git_commit git_status_warm
        git_status_cold git_clone""",
    "sync": "fsync_create fsync_create_mt4 append_fsync dsync_write_4k sqlite_delete sqlite_wal",
    "data": """seq_write_fsync seq_read_cold seq_read_warm rand_read_4k_warm rand_read_4k_direct_qd16
        rand_write_4k_direct_qd16 buffered_write_4k mmap_seq_read_cold mmap_rand_read_warm""",
    "two": """ab_first_byte_4k ab_first_byte_1m ab_first_byte_64m ab_first_byte_256m ab_read_1m ab_read_64m ab_read_256m
        pingpong_append pingpong_page concurrent_append both_create_same_dir both_create_diff_dirs both_write_files
        both_write_regions flock_handoff flock_counter posix_counter excl_race""",
    "vis": """vis_create vis_create_neg vis_readdir vis_delete vis_append_size vis_content vis_rename_over vis_chmod
        vis_content_openfd vis_content_unclosed vis_content_mmap""",
}.items()}


def load(path: str | os.PathLike[str]) -> Document:
    with open(path, encoding="utf-8") as file:
        try:
            document = json.load(file)
        except ValueError as error:
            raise ValueError(f"{path} is not a JSON file: {error}") from error
    if not isinstance(document, dict) or "fsbench" not in document:
        raise ValueError(f"{path} is not a result of fsbench")
    return document


def save(path: str | os.PathLike[str], document: Document) -> None:
    partial = f"{path}.tmp{os.getpid()}"
    with open(partial, "w") as file:
        json.dump(document, file, indent=1, sort_keys=True)
        file.write("\n")
    os.replace(partial, path)


def compute_medians(document: Document) -> None:
    for metric in document["metrics"].values():
        metric["value"] = statistics.median(metric["runs"])


def replace(base: Document, later: Document, file_name: str) -> None:
    """Replaces the results of the workloads that `later` has measured again."""
    for section in ("metrics", "checks", "workloads"):
        base[section].update(later[section])
    for name in later["workloads"]:
        for section in ("errors", "skipped"):
            base[section].pop(name, None)
            if name in later[section]:
                base[section][name] = later[section][name]
    base.setdefault("merged", []).append(
        {"file": file_name, "started": later["started"], "metrics": sorted(later["metrics"])})


def ordered(names: Iterable[str]) -> list[str]:
    present = set(names)
    known = [name for group in METRICS.values() for name in group if name in present]
    return known + sorted(present.difference(known))


def speed(metric: Metric | None, base: Metric | None) -> float | None:
    """Returns how many times faster `metric` is than `base`, or None if one of them was not measured."""
    if not metric or not base or not metric["value"] or not base["value"]:
        return None
    ratio: float = metric["value"] / base["value"]
    return ratio if metric["better"] == "higher" else 1 / ratio
