# shellcheck shell=sh
# Store a folder that is read from standard input, and print its path. The arguments are the target, the name to use if
# the target is a directory, the mode, and the text of put.sh.
# Each entry of the folder is a line with its mode, its size or "folder", the length of its content, and its relative
# path in the octal escapes of printf. The content follows in base64.

set -eu
make_folder() {
    # In a directory such as /tmp, anybody could have created the folder in order to replace the files in it.
    if [ ! -d "$1" ] || { [ -n "$(find "${1%/*}/" -prune -perm -1000)" ] && [ "$(stat -c %u "$1")" != "$(id -u)" ]; }; then
        mkdir -m "$2" "$1"
    fi
}

case $1 in
/*) top=$1 ;;
*) top=$PWD/$1 ;;
esac
[ ! -d "$top" ] || top=$(cd "$top" && pwd)/$2
make_folder "$top" "$3"
while read -r mode size length name; do
    path=$top/$(printf '%b/' "$name") # The slash protects a line break at the end of the name.
    path=${path%/}
    if [ "$size" = folder ]; then
        make_folder "$path" "$mode"
    else
        # Unlike head, dd never reads into the next entry.
        dd bs=65536 count="$length" iflag=count_bytes,fullblock status=none |
            sh -c "$4" sh "${path%/*}" "${path##*/}" "$size" "$mode" >/dev/null
    fi
done
printf '%s\n' "$top"
