"""The parts of bench/compare.py: the filesystems, the measurement, the report and its plots."""
