# shellcheck shell=sh
# Create a folder unless it exists, and print its path. The arguments are the target, the name to use if the target is a
# directory, and the mode.

set -eu
case $1 in
/*) path=$1 ;;
*) path=$PWD/$1 ;;
esac
[ ! -d "$path" ] || path=$(cd "$path" && pwd)/$2
# In a directory such as /tmp, anybody could have created the folder in order to replace the files in it.
if [ ! -d "$path" ] || { [ -n "$(find "${path%/*}/" -prune -perm -1000)" ] && [ "$(stat -c %u "$path")" != "$(id -u)" ]; }; then
    mkdir -m "$3" "$path"
fi
printf '%s\n' "$path"
