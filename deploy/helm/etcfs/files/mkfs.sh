#!/bin/sh
# Creates the filesystem unless etcd has it. The arguments are the connection options.
# With QUALIFY, the Job has two pods on different nodes. They test the disk together, and only the first one formats it.
set -eu
trap 'exit 143' TERM # process 1 would ignore the signal, and compete with the Job that replaces it

# Sets `fences` if the disk can fence. Without a verdict, as on a single node, the filesystem gets no fence agent.
qualify() {
  etcfsctl reservations --json "$@" "--device=$DEVICE" | grep -q '"supported": *true' || return 0
  status=0
  verdict=$(etcfsctl qualify --json --allow-data --wait=120s "$@" "$DEVICE") || status=$?
  printf '%s\n' "$verdict"
  [ $status != 1 ] || { echo "the disk is unsuitable; see the checks above" >&2 && exit 1; }
  fences=$(printf '%s' "$verdict" | grep -o '"fence_agent": *"pr"' || true)
}

format() {
  fences=
  [ -z "${QUALIFY:-}" ] || qualify "$@"
  [ "${JOB_COMPLETION_INDEX:-0}" = 0 ] || { echo "the Job's first pod formats the disk" && return; }
  # The other pod's keys can outlast this pod's test, and a new pod would find nobody to repeat the test with.
  until reply=$(etcfsctl mkfs "$@" "--device=$DEVICE" "--overwrite=$OVERWRITE" ${fences:+--prefer-pr} \
    ${ARENA_SIZE:+"--arena-size=$ARENA_SIZE"} ${INSECURE_ETCD:+--insecure-etcd} 2>&1); do
    printf '%s\n' "$reply" >&2
    case $reply in *"qualify is running"*) sleep 2 ;; *) exit 1 ;; esac
  done
  printf '%s\n' "$reply"
}

# status prints a report for every existing filesystem, even if it fails because of a damaged record.
while ! reply=$(etcfsctl status --json "$@" 2>&1); do
  case $reply in
    *'"uuid"'*) break ;;
    *"has no filesystem"*)
      format "$@"
      exit
      ;;
  esac
  printf 'waiting for etcd: %s\n' "$reply" >&2
  sleep 2
done
echo "the filesystem exists; nothing was changed"
