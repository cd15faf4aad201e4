"""Decides whether the samples of a resource level off."""

import statistics

# For each resource: what it may gain over a whole run beyond doubling, and from the second quarter to the last
# beyond a tenth. A node keeps up to 100,000 cluster locks.
MARGINS = {"RSS in MiB": (200, 5), "descriptors": (30, 2), "keys": (2000, 500), "lock keys": (300_000, 500)}
KIND_MARGIN = 10  # keys
WARM_ROUNDS = 10  # caches and trees have reached their size by then


def quarters(values):
    """The median of each quarter of the samples."""
    parts = (values[len(values) * i // 4:len(values) * (i + 1) // 4] for i in range(4))
    return [statistics.median_low(part) for part in parts if part]


def grows(name, values):
    whole, late = MARGINS[name]
    medians = quarters(values)
    return values[-1] > 2 * values[0] + whole or len(values) >= 4 * WARM_ROUNDS and medians[3] > 1.1 * medians[1] + late


def growing_kinds(counts):
    """The kinds of keys whose lowest count in the last quarter exceeds the highest in the first half, with both.

    A slow leak of one kind disappears in the variation of the total.
    """
    if len(counts) < 4 * WARM_ROUNDS:
        return {}
    early, late = counts[:len(counts) // 2], counts[len(counts) * 3 // 4:-1]  # the last round removes all snapshots
    bounds = {kind: (max(each[kind] for each in early), min(each[kind] for each in late)) for kind in late[-1]}
    return {kind: (most, least) for kind, (most, least) in bounds.items() if least > most + KIND_MARGIN}
