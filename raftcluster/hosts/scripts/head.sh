# shellcheck shell=sh
# Every step of an installation begins with these variables and functions. Its first three arguments are the prefix, the
# data directory and the id of the release.
#
# The scripts that follow this one use its variables.
# shellcheck disable=SC2034

set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C
export PATH LC_ALL
umask 022
prefix=$1 directory=$2 id=$3
release=$prefix/releases/$id
fail() { echo "$*" >&2; exit 1; }
lock() {
    while :; do
        if [ ! -f "$prefix/before" ]; then
            found=$({ id -u @USER@ >/dev/null 2>&1 || echo user
                if [ -e "$directory" ]; then stat -c 'was %u:%g %a' "$directory"; else echo directory; fi
                [ -e @UNIT@ ] || echo unit
                [ -e @OPTIONS@ ] || echo options
                [ -e @COMMAND@ ] || [ -L @COMMAND@ ] || echo command
                [ -e @LOG@ ] || echo log
                for each in "$prefix" "$directory" @UNIT@ @COMMAND@; do
                    each=$(dirname "$each")
                    while [ ! -e "$each" ]; do
                        echo "folder $each"
                        each=$(dirname "$each")
                    done
                done | sort -ru; })
            mkdir -p "$prefix"
            echo "$found" >"$prefix/before.new"
            mv "$prefix/before.new" "$prefix/before"
        fi
        exec 9>"$prefix/lock"
        flock -w 300 9 || fail "another push is at work here"
        # A removal that held the lock has deleted the file with everything else.
        [ "$(stat -L -c %i /proc/self/fd/9)" != "$(stat -c %i "$prefix/lock" 2>/dev/null)" ] ||
            [ ! -f "$prefix/before" ] || break
    done
}
load_unit() { # The earliest build of 0.1 reports no readiness, and is active before an upgrade and after a rollback.
    if grep -qx unit "$prefix/before" && [ -f @UNIT@ ] && [ -d "$prefix/current" ]; then
        type=notify
        ls "$prefix"/current/venv/lib/*/site-packages/@READINESS@ >/dev/null 2>&1 || type='exec'
        sed -i "s/^Type=.*/Type=$type/" @UNIT@
    fi
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
}
running() { # prints the interpreter of the node that runs in the directory
    pid=$(cat "$directory/LOCK" 2>/dev/null) || return 1
    [ -n "$pid" ] && [ -r "/proc/$pid/cmdline" ] || return 1
    tr '\0' '\n' <"/proc/$pid/cmdline" | grep -qx serve || return 1
    tr '\0' '\n' <"/proc/$pid/cmdline" | head -n 1
}
