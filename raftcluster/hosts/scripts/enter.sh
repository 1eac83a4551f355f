# shellcheck shell=sh
# Run `raftcluster init` or `join` so that it goes on if the connection is lost. The command gets the script's arguments
# from the fourth on, and the script's standard input.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
shift 3
[ ! -f "$directory/node.json" ] || exit 0
# The end of the last cluster has asked for the program's removal, which was not carried out: now the program is needed.
[ ! -f "$directory/DESTROYED" ] || [ -e "$directory/VERSION" ] || rm -f "$directory/DESTROYED"
umask 077
said=$(mktemp "${lock_file%/*}/said.XXXXXX")
trap 'rm -f "$said"' EXIT
token=$(cat)
code=0
printf '%s\n' "$token" | setsid -w "$program" -C "$directory" "$@" >"$said" 2>&1 || code=$?
cat "$said" || :
exit $code
