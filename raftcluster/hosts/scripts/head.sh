# shellcheck shell=sh
# Every step of an installation begins with these variables and functions. Its first three arguments are the prefix, the
# data directory and the id of the release.
#
# If the host's service runs a raftcluster that no push has installed, such as the Debian package's, $adopted is the path
# of that program. The steps then use it, and create nothing in the prefix.
#
# The scripts that follow this one use its variables.
# shellcheck disable=SC2034

set -eu
login_path=$PATH
PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C
export PATH LC_ALL
umask 022
prefix=$1 directory=$2 id=$3
release=$prefix/releases/$id
fail() { echo "$*" >&2; exit 1; }
take_lock() {
    exec 9>"$lock_file"
    flock -w 300 9 || fail "another push is at work here"
}
lock() {
    if [ -n "$adopted" ]; then
        (umask 077; : >>"$lock_file")
        take_lock
        return
    fi
    while :; do
        if [ ! -f "$prefix/before" ]; then
            found=$({ id -u @USER@ >/dev/null 2>&1 || echo user
                if [ -e "$directory" ]; then stat -L -c 'was %u:%g %a' "$directory"; else echo directory; fi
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
        take_lock
        # A removal that held the lock has deleted the file with everything else.
        [ "$(stat -L -c %i /proc/self/fd/9)" != "$(stat -c %i "$prefix/lock" 2>/dev/null)" ] ||
            [ ! -f "$prefix/before" ] || break
    done
}
load_unit() { [ ! -d /run/systemd/system ] || systemctl daemon-reload; }
# The node's user can put a link or a pipe in the place of any file in the directory.
node_file() { dd if="$directory/$1" iflag=nofollow,nonblock bs=64k count=16 2>/dev/null; }
running() { # prints the interpreter of the node that runs in the directory
    pid=$(node_file LOCK) || return 1
    case $pid in '' | *[!0-9]*) return 1 ;; esac
    [ -r "/proc/$pid/cmdline" ] || return 1
    tr '\0' '\n' <"/proc/$pid/cmdline" | grep -qx serve || return 1
    tr '\0' '\n' <"/proc/$pid/cmdline" | head -n 1
}
runs_release() { found=$(running) && { [ -n "$adopted" ] || [ "$found" = "$release/venv/bin/python" ]; }; }
is_foreign() { # PROGRAM: whether it is a raftcluster from outside the prefix
    case $(readlink -f "$1") in "$(readlink -f "$prefix" || echo "$prefix")"/*) return 1 ;; esac
    [ "${1##*/}" = raftcluster ] && [ -x "$1" ]
}

# The last ExecStart counts: a unit in /etc overrides that of the package, and a drop-in file overrides both.
service=$({
    [ ! -f @PACKAGE_UNIT@ ] || echo ExecStart=@PACKAGE_COMMAND@
    grep -hs ^ExecStart= @UNIT@ @UNIT@.d/*.conf
} | sed -n '$s/^ExecStart=//p')
service_program=${service%% *}
service_directory=$(echo "$service" | tr -d "\"'" | sed -En 's/.* (-C|--dir)[ =]*([^ ]+).*/\2/p')
: "${service_directory:=@DIRECTORY@}"
adopted='' program=$prefix/bin/raftcluster lock_file=$prefix/lock
if is_foreign "$service_program" && [ "$(readlink -m "$service_directory")" = "$(readlink -m "$directory")" ]; then
    # Without systemd, no unit keeps an earlier push from running its own release.
    if [ -d /run/systemd/system ] || [ ! -L "$prefix/current" ]; then
        adopted=$service_program program=$service_program lock_file=/run/raftcluster-push.lock
    fi
fi
