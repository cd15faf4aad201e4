# Converts CLI11's help, already escaped for roff, to man macros. whole=0 omits the description and the usage line.
function text(line) {
  sub(/^ +/, "", line)
  sub(/ +$/, "", line)
  if (line != "") print "\\&" line
}

/^ *$/ { paragraph = 1; next }
/^[A-Z][A-Za-z]*:$/ { section = tolower($0); next }
section == "" && !whole { next }
sub(/^Usage: /, "") { print ".PP\n\\fB" $0 "\\fR"; next }
/^[^ ]/ {
  if (paragraph) print ".PP"
  paragraph = 0
  text($0)
  next
}
section == "subcommands:" || (whole && /^ +\\-h,/) { next }
/^                    / { text($0); next }
{
  # The description starts in column 31, or on the next line if the term reaches that column.
  end = 0
  for (column = 0; column < 30; column++) end += (substr($0, end + 1, 1) == "\\") ? 2 : 1
  if (substr($0, end, 1) != " " || substr($0, end + 1) ~ /^(REQUIRED|Needs:|Excludes:|\[|\.)/) end = length($0)
  term = substr($0, 1, end)
  gsub(/^ +| +$|[{]false[}]/, "", term)
  gsub(/,\\-/, ", \\-", term)
  if (term ~ / \[[^ ]*\]$/ && sub(/ +\[/, "=", term)) sub(/\]$/, "", term)  # a default, in newer CLI11
  if (sub(/=/, "\\fR (default: ", term)) term = term ")"
  print ".TP\n\\fB" term "\\fR"
  text(substr($0, end + 1))
}
