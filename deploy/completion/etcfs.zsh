#compdef etcfs etcfsctl
# Commands and options come from --help; anything else completes as a path.
local word help list_verbs='/^subcommands:/I,$s/^  ([a-z][a-z0-9-]*).*/\1/p'
local -a invocation verbs
for word in ${words[1,CURRENT-1]}; do
  (( $#invocation == 0 || $verbs[(Ie)$word] )) || continue
  invocation+=($word)
  help=$($invocation --help 2>/dev/null)
  verbs=($(sed -nE $list_verbs <<<$help))
done
if compset -P '--*='; then
  _files
elif [[ $PREFIX == -* ]]; then
  compadd -- $(grep -oE '^ {2,10}-([^ ]|, +)+' <<<$help | grep -oE -- '--[a-z0-9-]+')
else
  compadd -- $verbs || _files
fi
