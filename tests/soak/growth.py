"""Decides whether the samples of a resource level off."""

import statistics

# For each resource: what it may gain over a whole run beyond doubling, and from the second quarter to the last
# beyond a tenth. A node keeps up to 100,000 cluster locks.
MARGINS = {"RSS in MiB": (200, 5), "descriptors": (30, 2), "keys": (2000, 500), "lock keys": (300_000, 500)}
WARM_ROUNDS = 10  # caches and trees have reached their size by then


def quarters(values):
    """The median of each quarter of the samples."""
    parts = (values[len(values) * i // 4:len(values) * (i + 1) // 4] for i in range(4))
    return [statistics.median_low(part) for part in parts if part]


def grows(name, values):
    whole, late = MARGINS[name]
    medians = quarters(values)
    return values[-1] > 2 * values[0] + whole or len(values) >= 4 * WARM_ROUNDS and medians[3] > 1.1 * medians[1] + late
