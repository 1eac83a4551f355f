# shellcheck shell=sh
# Store a file that is read from standard input in base64, and print its path. The arguments are the target, the name
# to use if the target is a directory, the size in bytes, and the mode.

set -eu
case $1 in
/*) path=$1 ;;
*) path=$PWD/$1 ;;
esac
[ ! -d "$path" ] || path=$(cd "$path" && pwd)/$2
[ ! -d "$path" ] || { echo "$path is a directory" >&2; exit 1; }
new=$(mktemp "${path%/*}/.put.XXXXXX")
trap 'rm -f "$new"' EXIT
base64 -d >"$new"
# A lost connection looks like the end of the input.
[ "$(wc -c <"$new")" -eq "$3" ] || { echo "the received file is incomplete" >&2; exit 1; }
chmod "$4" "$new"
mv -f "$new" "$path"
printf '%s\n' "$path"
