# shellcheck shell=bash
# Completion for etcfs and etcfsctl. Commands and options come from --help; anything else completes as a path.

_etcfs_commands() { sed -nE '/^subcommands:/I,$s/^  ([a-z][a-z0-9-]*).*/\1/p' <<<"$1"; }

_etcfs() {
  local current=$2 previous=$3 command=("${1/#\~/$HOME}") help word choices
  [[ $previous != = ]] || previous=${COMP_WORDS[COMP_CWORD - 2]}
  help=$("${command[@]}" --help 2>/dev/null)
  for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}"; do
    if [[ -n $word ]] && _etcfs_commands "$help" | grep -qxF -- "$word"; then
      command+=("$word")
      help=$("${command[@]}" --help 2>/dev/null)
    fi
  done
  case $previous in
    --log-level) choices='debug info warn error' ;;
    --fence-agent) choices='none pr command:' ;;
    --overwrite) choices='redirect in-place' ;;
    --config | --device | --ca | --cacert | --cert | --key | --*-file) choices= ;;
    *)
      if [[ $current == -* ]]; then
        choices=$(grep -oE '^ {2,10}-([^ ]|, +)+' <<<"$help" | grep -oE -- '--[a-z0-9-]+')
      else
        choices=$(_etcfs_commands "$help")
      fi
      ;;
  esac
  mapfile -t COMPREPLY < <(compgen -W "$choices" -- "$current")
  [[ ${COMPREPLY[*]} != *: ]] || compopt -o nospace
}

complete -o default -F _etcfs etcfs etcfsctl
