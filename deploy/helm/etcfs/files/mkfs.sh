#!/bin/sh
# Creates the filesystem unless etcd has it. The arguments are the connection options.
set -eu
trap 'exit 143' TERM # process 1 would ignore the signal, and compete with the Job that replaces it
# status prints a report for every existing filesystem, even if it fails because of a damaged record.
while ! reply=$(etcfsctl status --json "$@" 2>&1); do
  case $reply in
    *'"uuid"'*) break ;;
    *"has no filesystem"*)
      exec etcfsctl mkfs "$@" "--device=$DEVICE" "--overwrite=$OVERWRITE" ${ARENA_SIZE:+"--arena-size=$ARENA_SIZE"}
      ;;
  esac
  printf 'waiting for etcd: %s\n' "$reply" >&2
  sleep 2
done
echo "the filesystem exists; nothing was changed"
