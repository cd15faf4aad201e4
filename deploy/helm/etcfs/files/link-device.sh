#!/bin/sh
# Creates a symbolic link to the name that a block device has in the host's /dev.
# usage: link-device.sh DEVICE LINK
set -eu
[ -b "$1" ] || { echo "the container runtime has not provided the claim's block device at $1" >&2 && exit 1; }
number=$(printf %d:%d "0x$(stat -Lc %t "$1")" "0x$(stat -Lc %T "$1")")
name=$(sed -n 's/^DEVNAME=//p' "/sys/dev/block/$number/uevent")
ln -sfn "/dev/${name:?}" "$2"
echo "the claim is /dev/$name"
