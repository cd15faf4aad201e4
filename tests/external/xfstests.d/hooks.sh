# shellcheck shell=bash
# Appended to the suite's common/rc inside the sandbox. These functions replace the ones that depend on the
# filesystem type. The test scripts and their expected outputs are unchanged.

_fs_type() {
  _df_device "$1" | awk '{ print $2 ~ /^fuse(blk)?\.etcfs$/ ? "fuse" : $2 }'
}

_get_device_size() {
  local bytes=$ETCFS_DEVICE_BYTES
  [ ! -b "$1" ] || bytes=$(blockdev --getsize64 "$1")
  echo $((bytes / 1024))
}

# For FUSE, the suite would only delete the files, and would not run tests that need a filesystem of a given size.
_try_scratch_mkfs_sized() {
  local device=${ETCFS_DEVICE_scratch:?} image
  [ "$1" -le "$ETCFS_DEVICE_BYTES" ] || _notrun "needs a scratch device of $1 bytes"
  if findmnt -S "$SCRATCH_DEV" >/dev/null; then _scratch_unmount || return; fi
  image=$(<"/sys/block/${device##*/}/loop/backing_file")
  truncate -s "$1" "$image" && losetup -c "$device" && _etcfs_quietly mkfs --force --fs scratch --device "$device"
}

_scratch_mkfs() { _try_scratch_mkfs_sized "$ETCFS_DEVICE_BYTES"; }

# Runs etcfsctl, and shows its output only if it fails. Anything else would count as a test's output.
_etcfs_quietly() {
  local output
  output=$("$ETCFS_BIN/etcfsctl" "$@" 2>&1) && return
  echo "etcfsctl $*: $output"
  return 1
}

_check_test_fs() {
  if mountpoint -q "$TEST_DIR"; then sync -f "$TEST_DIR"; fi
  _etcfs_quietly check --fs test
}

_check_scratch_fs() {
  if mountpoint -q "$SCRATCH_MNT"; then sync -f "$SCRATCH_MNT"; fi
  _etcfs_quietly check --fs scratch
}

# A power cut or shutdown kills the scratch node, which loses all that it has not sent to the device and to etcd.
# With -f, the suite expects the filesystem to commit its log first.
_scratch_shutdown() {
  local supervisor pids pid
  [[ " $* " != *" -f "* ]] || _etcfs_quietly sync "$SCRATCH_MNT"
  read -r supervisor _ <"/run/etcfs/$(findmnt -rno MAJ:MIN "$SCRATCH_MNT")" || _fail "the scratch node does not run"
  read -ra pids <<<"$supervisor $(<"/proc/$supervisor/task/$supervisor/children")"
  kill -KILL "$supervisor" || _fail "cannot kill the scratch node"
  kill -KILL "${pids[@]}" 2>/dev/null # a child may have ended with the supervisor already
  for pid in "${pids[@]}"; do
    while grep -qsE '^State:\s+[^Z]' "/proc/$pid"/task/*/status; do sleep 0.01; done
  done
}

_require_scratch_shutdown() { true; }

_require_dm_target() {
  [ "$1" = flakey ] || _notrun "the mount source is not a block device"
}

# Runs after each test. It checks the new lines of the daemons' log instead of the machine's kernel log.
_check_dmesg() {
  local log=$RESULT_BASE/etcfs.log first=1 last
  [ ! -f "$log.next" ] || first=$(<"$log.next")
  last=$(wc -l <"$log")
  echo $((last + 1)) >"$log.next"
  awk -v first="$first" -v last="$last" '
    NR >= first && NR <= last && ($2 == "E" || /ssertion|Sanitizer|runtime error:|process has died/) {
      if (found++ < 10) print "etcfs.log: " $0
    }
    END { exit found > 0 }' "$log"
}

# The suite knows these properties only for the filesystem types on its lists.
_require_names_are_bytes() { true; }
_require_relatime() { _notrun "EtcFS does not update access times"; }

# Tests lower the file size limit and raise it again. Without CAP_SYS_RESOURCE, only the soft limit can be raised.
ulimit() {
  if [ "${1:-}" = -f ]; then builtin ulimit -S "$@"; else builtin ulimit "$@"; fi
}
