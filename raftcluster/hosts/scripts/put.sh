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
folder=${path%/*}/
# In a private directory, nobody can open the file before it has its final permissions.
work=$(mktemp -d "$folder.put.XXXXXX")
trap 'rm -rf "$work"' EXIT
new=$work/new mode=$4
: >"$new"
# In a directory such as /tmp, anybody could have created the file in order to own the copy.
if [ -f "$path" ] && { [ -z "$(find "$folder" -prune -perm -1000)" ] || [ "$(stat -c %u "$path")" = "$(id -u)" ]; }; then
    cp --attributes-only --preserve=all "$path" "$new" 2>/dev/null || : # the ACL and the label; BusyBox copies neither
    chown "$(stat -L -c %u:%g "$path")" "$new" 2>/dev/null ||
        { echo "$path would lose its owner or group: replace it as root, or delete it first" >&2; exit 1; }
    chmod u+w "$new"
    mode=$(printf %o $((0$mode & 0$(stat -L -c %a "$path"))))
fi
base64 -d >"$new"
# A lost connection looks like the end of the input.
[ "$(wc -c <"$new")" -eq "$3" ] || { echo "the received file is incomplete" >&2; exit 1; }
chmod "$mode" "$new"
mv -f "$new" "$path"
printf '%s\n' "$path"
