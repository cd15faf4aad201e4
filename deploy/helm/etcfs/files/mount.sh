#!/bin/sh
# Waits for the filesystem and then becomes the daemon, which keeps a new installation out of kubelet's back-off.
# The arguments are the connection options, `--`, and the daemon's command.
set -eu
choice=${MOUNTPOINT%/*}/fence-agent # the filesystem's, for daemons that take the mount over without asking etcd

filesystem_exists() {
  count=$#
  for argument; do
    [ "$argument" != -- ] || break
    set -- "$@" "$argument"
  done
  shift "$count"
  # The exit status is also 1 for a damaged record, which must not prevent a mount.
  report=$(etcfsctl status --json "$@") || true
  [ -n "$report" ]
}

# An existing mount needs its new daemon at once, and any call on the mount point could block until then.
if ! grep -qF " $MOUNTPOINT " /proc/self/mountinfo; then
  chmod 700 "${MOUNTPOINT%/*}"
  until filesystem_exists "$@"; do
    echo "waiting for etcd and the filesystem; a new disk needs the chart value mkfs.enabled=true" >&2
    sleep 2
  done
  agent=none
  if printf '%s' "$report" | grep -q '"prefers_pr": *true'; then agent="pr"; fi
  new=$(mktemp "$choice.XXXXXX")
  echo $agent >"$new"
  mv "$new" "$choice"
fi
while [ "$1" != -- ]; do shift; done
shift
for argument; do
  shift
  # A mount without the file is older than `auto`, and so is its filesystem.
  [ "$argument" != --fence-agent=auto ] || argument=--fence-agent=$(cat "$choice" 2>/dev/null || echo none)
  set -- "$@" "$argument"
done
# The route to an etcd pod may start at a bridge or tunnel, so the node's address is safer. Release 0.2 lacks the option.
if [ -n "${PEER_ADDRESS:-}" ] && "$1" --help | grep -qF -e --peer-address; then
  set -- "$@" "--peer-address=$PEER_ADDRESS"
fi
exec "$@"
