#!/bin/sh
# Restores the backup FILE unless etcd has the filesystem. The arguments are the connection options.
set -eu
trap 'exit 143' TERM # process 1 would ignore the signal
# status prints a report for every existing filesystem, even if it fails because of a damaged record.
while ! reply=$(etcfsctl status --json "$@" 2>&1); do
  case $reply in
    *'"uuid"'*) break ;;
    *"has no filesystem"*)
      [ -f "$FILE" ] || { printf '%s does not exist; the claim has:\n' "$FILE" && ls "${FILE%/*}" && exit 1; } >&2
      exec etcfsctl restore "$FILE" "$@" "--device=$DEVICE" "--ttl=$TTL" --yes
      ;;
  esac
  printf 'waiting for etcd: %s\n' "$reply" >&2
  sleep 2
done
echo "the filesystem exists; nothing was changed"
