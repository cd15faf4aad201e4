# shellcheck shell=bash
# Replaces the suite's common/dmflakey inside the sandbox. A power cut is the death of the node: see hooks.sh.

export FLAKEY_ALLOW_WRITES=allow FLAKEY_DROP_WRITES=drop

_init_flakey() { true; }

_cleanup_flakey() { _scratch_unmount >/dev/null 2>&1; }

# _load_flakey_table TABLE [1]: with 1, the suite freezes the filesystem first.
_load_flakey_table() {
  case $1 in
    allow) ;;
    drop) if [ "${2:-0}" = 1 ]; then _scratch_shutdown -f; else _scratch_shutdown; fi ;;
    *) _fail "the runner has no dm-flakey table '$1'" ;;
  esac
}

_flakey_drop_and_remount() {
  _scratch_shutdown
  _scratch_unmount
  [ "${1:-}" != yes ] || _check_scratch_fs
  _scratch_mount
}
