"""Runs scripts of I/O calls on two nodes and on ext4, and compares the results. See docs/testing.md.

`script`, `syscalls` and `agent` also run in the guests of the vm suite, so they import only the standard library.
"""
