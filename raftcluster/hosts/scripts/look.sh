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
if [ ! -f "$directory/node.json" ] && [ -f "$directory/join.json" ] && [ -f "$lock_file" ]; then
    exec 9<"$lock_file"
    # While another step holds the lock, the join may still succeed.
    ! flock -n 9 || tell joining "$(node_file join.json | sed 's/.*"node_id": "//; s/".*//')"
fi
if found=$(running); then tell running "$found"; fi
[ ! -d /run/systemd/system ] || tell systemd yes
[ -f "$prefix/before" ] || [ ! -e @UNIT@ ] || tell foreign @UNIT@
place=$prefix/releases
while [ ! -e "$place" ]; do place=$(dirname "$place"); done
found=$(findmnt --noheadings --output OPTIONS,TARGET --target "$place" 2>/dev/null | tail -n 1)
case ${found%% *} in *,noexec*) tell noexec "/${found#* /}" ;; esac
if [ -n "$adopted" ]; then
    tell adopted "$adopted"
    version=$("$adopted" --version) || fail "the service's program $adopted does not run: install it again"
    tell version "$version"
    if grep -qsx User=@USER@ @UNIT@ && ! grep -qs ^User= @UNIT@.d/*.conf && ! id -u @USER@ >/dev/null 2>&1; then
        fail "the service's user @USER@ does not exist: create it as docs/cluster/install.md shows"
    fi
else
    for each in "$prefix"/current/wheels/raftcluster-*.whl; do
        [ ! -f "$each" ] || tell version "$(basename "$each" | cut -d- -f2)"
    done
    for each in @COMMAND@ @PACKAGE_COMMAND@; do
        ! is_foreign $each || tell unused $each
    done
    if [ -d /run/systemd/system ] && [ -f @UNIT@ ] && is_foreign "$service_program"; then
        tell other_directory "$service_directory"
    fi
fi
if found=$(readlink -f "$program") && [ -f "${found%/venv/bin/*}/SHA256SUMS" ]; then
    tell active_hash "$(sha256sum <"${found%/venv/bin/*}/SHA256SUMS" | cut -d' ' -f1)"
fi
