# shellcheck shell=sh
# Print the fields of `InstalledState`.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

tell() { echo "$1=$2"; }
[ ! -f "$prefix/before" ] || tell begun yes
[ ! -f "$release/SHA256SUMS" ] || tell copied "$(sha256sum <"$release/SHA256SUMS" | cut -d' ' -f1)"
[ ! -f "$release/installed" ] || tell installed yes
[ ! -f "$prefix/arranged" ] || tell arranged "$(cat "$prefix/arranged")"
[ ! -L "$prefix/current" ] || tell current "$(basename "$(readlink "$prefix/current")")"
[ ! -f "$directory/node.json" ] || tell node yes
if [ ! -f "$directory/node.json" ] && [ -f "$directory/join.json" ] && [ -f "$prefix/lock" ]; then
    exec 9<"$prefix/lock"
    # While another step holds the lock, the join may still succeed.
    ! flock -n 9 || tell joining "$(sed 's/.*"node_id": "//; s/".*//' "$directory/join.json")"
fi
if found=$(running); then tell running "$found"; fi
[ ! -d /run/systemd/system ] || tell systemd yes
[ -f "$prefix/before" ] || [ ! -e @UNIT@ ] || tell foreign @UNIT@
