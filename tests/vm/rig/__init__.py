"""QEMU guests, their images and their shared storage. Nothing in this package knows about EtcFS."""
