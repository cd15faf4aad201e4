"""The workloads and the report of bench/shared_work.py."""
