"""The shell scripts of the installation steps.

Each runs as root, after `HEAD`. Its first three arguments are PREFIX, DIRECTORY and the id of the release. No argument
is secret.

Each script can be interrupted anywhere and repeated, because the files and folders that other steps need get their
names only when they are complete. Scripts that change something hold a lock, because a step of an interrupted push may
still run.
"""

from __future__ import annotations

from typing import Final

from raftcluster.hosts.installation.paths import COMMAND, FILES, LOG, OPTIONS, UNIT, USER
from raftcluster.hosts.remote.facts import PIP_WHEELS

READINESS: Final = "raftcluster/server/supervisor.py"
"""A file of the releases that tell systemd when they are ready."""

HEAD: Final = f"""
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C
export PATH LC_ALL
umask 022
prefix=$1 directory=$2 id=$3
release=$prefix/releases/$id
fail() {{ echo "$*" >&2; exit 1; }}
lock() {{
    while :; do
        if [ ! -f "$prefix/before" ]; then
            found=$({{ id -u {USER} >/dev/null 2>&1 || echo user
                if [ -e "$directory" ]; then stat -c 'was %u:%g %a' "$directory"; else echo directory; fi
                [ -e {UNIT} ] || echo unit
                [ -e {OPTIONS} ] || echo options
                [ -e {COMMAND} ] || [ -L {COMMAND} ] || echo command
                [ -e {LOG} ] || echo log
                for each in "$prefix" "$directory" {UNIT} {COMMAND}; do
                    each=$(dirname "$each")
                    while [ ! -e "$each" ]; do
                        echo "folder $each"
                        each=$(dirname "$each")
                    done
                done | sort -ru; }})
            mkdir -p "$prefix"
            echo "$found" >"$prefix/before.new"
            mv "$prefix/before.new" "$prefix/before"
        fi
        exec 9>"$prefix/lock"
        flock -w 300 9 || fail "another push is at work here"
        # A removal that held the lock has deleted the file with everything else.
        [ "$(stat -L -c %i /proc/self/fd/9)" != "$(stat -c %i "$prefix/lock" 2>/dev/null)" ] || \
[ ! -f "$prefix/before" ] || break
    done
}}
load_unit() {{ # The earliest build of 0.1 reports no readiness, and is active before an upgrade and after a rollback.
    if grep -qx unit "$prefix/before" && [ -f {UNIT} ] && [ -d "$prefix/current" ]; then
        type=notify
        ls "$prefix"/current/venv/lib/*/site-packages/{READINESS} >/dev/null 2>&1 || type=exec
        sed -i "s/^Type=.*/Type=$type/" {UNIT}
    fi
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
}}
running() {{ # prints the interpreter of the node that runs in the directory
    pid=$(cat "$directory/LOCK" 2>/dev/null) || return 1
    [ -n "$pid" ] && [ -r "/proc/$pid/cmdline" ] || return 1
    tr '\\0' '\\n' <"/proc/$pid/cmdline" | grep -qx serve || return 1
    tr '\\0' '\\n' <"/proc/$pid/cmdline" | head -n 1
}}
"""

LOOK: Final = f"""
tell() {{ echo "$1=$2"; }}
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
[ -f "$prefix/before" ] || [ ! -e {UNIT} ] || tell foreign {UNIT}
"""
"""Print the fields of `InstalledState`."""

COPY: Final = """
lock
hash=$4
mkdir -p "$prefix/releases"
rm -rf "$release.new"
mkdir "$release.new"
base64 -d | tar -x -C "$release.new"
[ "$(sha256sum <"$release.new/SHA256SUMS" | cut -d' ' -f1)" = "$hash" ] || fail "the received artefact is damaged"
(cd "$release.new/wheels" && sha256sum --quiet -c ../SHA256SUMS >&2) || fail "the received artefact is damaged"
chown -R root:root "$release.new"
rm -rf "$release"
mv "$release.new" "$release"
"""
"""Store the artefact, which is read from standard input as a tar file in base64. 4: its hash."""

ENVIRONMENT: Final = f"""
rm -rf "$release/venv"
pip=$("$python" -I -c '{PIP_WHEELS}print(*wheels[-1:])')
[ -n "$pip" ] || fail "$python comes without a wheel of pip"
"$python" -I -m venv --without-pip "$release/venv"
# By name, so that pip chooses the wheels for this Python.
PIP_CONFIG_FILE=/dev/null "$release/venv/bin/python" -I "$pip/pip" --isolated install \
--quiet --no-input --disable-pip-version-check \\
    --no-cache-dir --no-index --no-deps --find-links "$release/wheels" $(ls "$release/wheels" | cut -d- -f1 | sort -u)
"$release/venv/bin/raftcluster" --version >/dev/null
"""
"""Create the virtual environment of $release from its wheels alone, with the pip that comes with $python.

The Debian package runs this script, too.
"""

ACCOUNT: Final = f"""
id -u {USER} >/dev/null 2>&1 || useradd --system --user-group --home-dir "$directory" --no-create-home \\
    --shell /usr/sbin/nologin {USER}
[ -e "$directory" ] || install -d -m 700 -o {USER} -g {USER} "$directory"
[ -e {FILES} ] || install -d -m 755 {FILES}
chown -hR {USER}:{USER} {FILES}
"""
"""Create the user, $directory and the folder of shared files, which an earlier installation may have left."""

SENDMAIL: Final = f"! getent group postdrop >/dev/null || usermod --append --groups postdrop {USER}"
"""Let the node use Postfix's sendmail. It gains no privileges, so the set-group-ID bit of postdrop has no effect."""

INSTALL: Final = f"""
lock
python=$4
[ ! -f "$release/installed" ] || exit 0
{ENVIRONMENT}
date -u +%Y-%m-%dT%H:%M:%SZ >"$release/installed.new"
sync
mv "$release/installed.new" "$release/installed"
"""
"""Create the virtual environment. 4: the interpreter."""

ARRANGE: Final = f"""
lock
digest=$4 unit=$5 supervise=$6 uninstall=$7 options=$8
put() {{ # MODE FILE CONTENT
    printf '%s' "$3" | install -m "$1" /dev/stdin "$2.new"
    mv "$2.new" "$2"
}}
put 755 "$prefix/uninstall" "$uninstall"
put 644 "$prefix/directory" "$directory
"
put 755 "$prefix/supervise" "$supervise"
{ACCOUNT}
if grep -qx user "$prefix/before"; then {SENDMAIL}; fi
[ -e {OPTIONS} ] || put 644 {OPTIONS} "RAFTCLUSTER_OPTIONS='$options'
"
if grep -qx unit "$prefix/before"; then
    mkdir -p "$(dirname {UNIT})"
    put 644 {UNIT} "$unit"
fi
if grep -qx command "$prefix/before" && [ ! -e {COMMAND} ]; then
    mkdir -p "$(dirname {COMMAND})"
    ln -sfn "$prefix/bin/raftcluster" {COMMAND}
fi
load_unit
echo "$digest" >"$prefix/arranged.new"
mv "$prefix/arranged.new" "$prefix/arranged"
"""
"""Create the user, the data directory and `HostPaths.files`.

Argument 4 is the digest of these files, 5 to 7 are the files, and 8 has the initial options of `serve`.
"""

SWITCH: Final = """
lock
[ -f "$release/installed" ] || fail "$release is not installed"
ln -sfn "releases/$id" "$prefix/current.new"
mv -T "$prefix/current.new" "$prefix/current"
[ -L "$prefix/bin" ] || ln -s current/venv/bin "$prefix/bin"
load_unit
"""
"""Make the release the active one."""

ENTER: Final = r"""
lock
shift 3
[ ! -f "$directory/node.json" ] || exit 0
# The end of the last cluster has asked for the program's removal, which was not carried out: now the program is needed.
[ ! -f "$directory/DESTROYED" ] || [ -e "$directory/VERSION" ] || rm -f "$directory/DESTROYED"
umask 077
said=$(mktemp "$prefix/said.XXXXXX")
trap 'rm -f "$said"' EXIT
token=$(cat)
code=0
printf '%s\n' "$token" | setsid -w "$prefix/bin/raftcluster" -C "$directory" "$@" >"$said" 2>&1 || code=$?
cat "$said" || :
exit $code
"""
"""Run `raftcluster init` or `join` so that it goes on if the connection is lost.

The command gets the script's arguments from the fourth on, and the script's standard input.
"""

START: Final = f"""
lock
if found=$(running) && [ "$found" = "$release/venv/bin/python" ]; then exit 0; fi
if [ -d /run/systemd/system ]; then
    load_unit
    systemctl reset-failed raftcluster.service 2>/dev/null || :
    systemctl enable --quiet raftcluster.service
    systemctl restart raftcluster.service 9>&- 2>/dev/null ||
        fail "the node does not start: $(journalctl _SYSTEMD_UNIT=raftcluster.service -n 3 --no-pager -o cat)"
    exit 0
fi
if running >/dev/null; then
    kill -TERM "$(cat "$directory/LOCK")"
    left=600
    while running >/dev/null; do
        left=$((left - 1))
        [ $left -gt 0 ] || fail "the node does not end"
        sleep 0.1
    done
fi
(umask 077; : >>{LOG})
exec 9>&-
setsid "$prefix/supervise" </dev/null >>{LOG} 2>&1 &
"""
"""Start the node, or restart it unless it runs the release."""

STATUS: Final = r"""
left=$4
while :; do
    if found=$(running) && [ "$found" = "$release/venv/bin/python" ]; then
        if said=$("$prefix/bin/raftcluster" -C "$directory" status --json 2>/dev/null); then
            case $said in *'"leader": "'*) echo "$said"; exit 0 ;; esac
        fi
    fi
    left=$((left - 1))
    [ $left -gt 0 ] || break
    sleep 0.3
done
tail -n 3 /var/log/raftcluster.log 2>/dev/null >&2 || :
[ ! -d /run/systemd/system ] || journalctl -u raftcluster.service -n 3 --no-pager -o cat >&2 || :
fail "the node of this release does not run with a leader"
"""
"""Wait until the node runs the release and has a leader, and print its status. 4: the number of attempts."""
