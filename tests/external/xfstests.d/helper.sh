#!/usr/bin/env bash
# Wraps the programs that need to know the device behind a mount source. sandbox.sh installs it under their names.
set -uo pipefail

device_of() { printenv "ETCFS_DEVICE_${1##*/}"; }

case ${0##*/} in
  mount.*) # SOURCE MOUNTPOINT [-o OPTIONS]
    [[ $* != *remount* ]] || exec "$ETCFS_BIN/mount.etcfs" "$@"
    # A second mount of a filesystem is a second node.
    node=${1##*/}-$(cksum <<<"$2" | cut -d' ' -f1)
    exec "$ETCFS_BIN/mount.etcfs" "$@" \
      -o "device=$(device_of "$1"),node=$node,log-file=$RESULT_BASE/etcfs.log,$ETCFS_OPTIONS"
    ;;
  umount.*) # The progress notice of a slow unmount would count as test output.
    "$ETCFS_BIN/${0##*/}" "$@" 2>&1 | sed '/: waiting until all is written back$/d' >&2
    ;;
  min_dio_alignment) # MOUNTPOINT SOURCE
    exec "$0.real" "$1" "$(device_of "$2" || echo "$2")"
    ;;
esac
