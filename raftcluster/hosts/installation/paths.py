"""The files that an installation writes to a host: the systemd unit and two scripts. Pure.

PREFIX/releases/ID/SHA256SUMS, wheels/   the artefact; ID is the beginning of its hash
PREFIX/releases/ID/venv/                 installed from it; `installed` beside it when complete
PREFIX/current -> releases/ID            the active release: upgrades and rollbacks replace this link
PREFIX/bin -> current/venv/bin
PREFIX/supervise                         runs the node under a supervisor other than systemd, as root
PREFIX/uninstall                         removes the installation
PREFIX/before                            the parts of it that did not exist before the first push
PREFIX/directory                         the node's data directory

A destroyed node asks for the removal by a marker in its data directory. Root runs `uninstall`, which reads the marker
and no other file of the node's user. So that user can request this removal, and nothing else.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Final

from raftcluster.internal.volumes import SYSTEM_NAMES

PREFIX: Final = "/opt/raftcluster"
DIRECTORY: Final = "/var/lib/raftcluster"
FILES: Final = "/var/lib/raftcluster-files"
"""The folder of `serve --files`. It has one name on all hosts, so that they can have one main.cf."""
MARKS: Final = "/var/lib/raftcluster-marks"
"""The folder of `serve --marks`. It does not follow the data directory, so that it is not on the same volume."""
USER: Final = "raftcluster"
UNIT: Final = "/etc/systemd/system/raftcluster.service"
OPTIONS: Final = "/etc/default/raftcluster"
"""Sets the variables of `serve`, and its options in RAFTCLUSTER_OPTIONS."""
COMMAND: Final = "/usr/local/bin/raftcluster"
LOG: Final = "/var/log/raftcluster.log"
"""The output of a node without a supervisor."""
_OURS: Final = "# Written by raftcluster push; what is changed here is lost at the next one."
KEEP_FILES: Final = f"""if [ -d {FILES} ] && ! rmdir {FILES} 2>/dev/null; then
    chown -hR root:root {FILES}
    echo "raftcluster: the tables in {FILES} stay; delete them when no mail server reads them any more" >&2
fi"""
"""This step is part of each removal of the program.

Postfix defers all mail while a table is missing, so only an empty folder is deleted. The tables are given to root,
because a later user may get the id of the node's user.
"""


@dataclass(frozen=True, slots=True)
class HostPaths:
    """Where a host has the program and the data directory."""

    prefix: str = PREFIX
    directory: str = DIRECTORY

    @property
    def program(self) -> str:
        """The command of the active release."""
        return f"{self.prefix}/bin/raftcluster"

    def files(self) -> dict[str, str]:
        """The contents of "unit", "supervise" and "uninstall"."""
        values = {
            "ours": _OURS,
            "prefix": self.prefix,
            "directory": self.directory,
            "program": self.program,
            "user": USER,
            "unit": UNIT,
            "options": OPTIONS,
            "command": COMMAND,
            "log": LOG,
            "files": FILES,
            "marks": MARKS,
            "keep_files": KEEP_FILES,
            "system_names": " | ".join(SYSTEM_NAMES),
        }
        return {
            "unit": unit(self.program, self.directory, _OURS, f"{self.prefix}/uninstall destroyed"),
            "supervise": SUPERVISE.format(**values),
            "uninstall": UNINSTALL.format(**values),
        }

    @property
    def digest(self) -> str:
        """Of the files' contents."""
        return hashlib.sha256("\0".join(self.files().values()).encode()).hexdigest()


def unit(program: str, directory: str, origin: str, end: str = "") -> str:
    """Return the systemd unit of a node.

    `origin` is a comment that becomes its first line. Root runs the command `end` each time the node has ended.

    The node's user has one capability, CAP_NET_ADMIN, for its nftables table. `ProtectSystem` is not `strict`, because
    the operator chooses the folders of sockets, backups and exported logs, and an alarm command may write to the mail
    queue.
    """
    after = f"ExecStopPost=-+{end}\n" if end else ""
    return f"""{origin}
[Unit]
Description=raftcluster: configuration and greylist of several mail hosts
Wants=network-online.target
After=network-online.target nftables.service
RequiresMountsFor={directory}
# On Debian 12 and Ubuntu postfix.service only groups the instances.
Before=postfix.service postfix@-.service

[Service]
Type=notify
User={USER}
Group={USER}
AmbientCapabilities=CAP_NET_ADMIN
CapabilityBoundingSet=CAP_NET_ADMIN
NoNewPrivileges=yes
ProtectSystem=full
ProtectHome=yes
PrivateTmp=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM
RuntimeDirectory=raftcluster
UMask=0077
LimitCORE=0
LimitNOFILE=65536
Environment=RAFTCLUSTER_FILES={FILES}
Environment=RAFTCLUSTER_MARKS={MARKS}
EnvironmentFile=-{OPTIONS}
# A node, one of a destroyed cluster whose end was cut off, or a host that forms a cluster with its peers.
ExecCondition=+/bin/sh -c '[ -e {directory}/VERSION ] || [ -e {directory}/DESTROYED ] || \
[ -n "$$RAFTCLUSTER_PEERS" ] || \\
    echo "$$RAFTCLUSTER_OPTIONS" | grep -q -e --peers'
ExecStartPre=+/bin/mkdir -p -m 700 {directory}
# init, join and restore are run by root; whose files they are is settled here.
ExecStartPre=+/bin/chown -R {USER}:{USER} {directory}
# As a StateDirectory this folder would be a mount point, which the end of a destroyed node could not remove.
ExecStartPre=+/usr/bin/install -d -o {USER} -g {USER} {MARKS}
ExecStart={program} -C {directory} serve $RAFTCLUSTER_OPTIONS
{after}Restart=on-failure
RestartSec=2
# 13: the node was removed from its cluster.
RestartPreventExitStatus=13 18
TimeoutStartSec=240
TimeoutStopSec=60

[Install]
WantedBy=multi-user.target
"""


SUPERVISE: Final = """#!/bin/sh
{ours}
# The node in the foreground, for a supervisor that runs it as root; SIGTERM ends it. With systemd: the unit.
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
{prefix}/uninstall destroyed >&2 # what was cut off
[ -e {prefix}/supervise ] || exit 0
RAFTCLUSTER_OPTIONS=
set -a
RAFTCLUSTER_FILES={files}
RAFTCLUSTER_MARKS={marks}
[ ! -f {options} ] || . {options}
set +a
umask 077
mkdir -p {directory}
chown -R {user}:{user} {directory}
install -d -o {user} -g {user} {marks}
# shellcheck disable=SC2086
setpriv --reuid={user} --regid={user} --init-groups --inh-caps=-all,+net_admin --ambient-caps=-all,+net_admin \\
    --bounding-set=-all,+net_admin --no-new-privs --pdeathsig TERM {program} -C {directory} serve $RAFTCLUSTER_OPTIONS &
node=$!
trap 'kill -TERM $node 2>/dev/null || :' TERM INT HUP
code=0
wait $node || code=$?
while kill -0 $node 2>/dev/null; do # a signal ends `wait`, not the node
    code=0
    wait $node || code=$?
done
trap - TERM INT HUP
{prefix}/uninstall destroyed >&2
exit $code
"""

UNINSTALL: Final = """#!/bin/sh
{ours}
# Takes away what raftcluster push has put on this host; what was there before stays. \
With `destroyed`: only when the node's end
# has asked for it. May be repeated; what was cut off is finished by the next.
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
marker={directory}/DESTROYED
if [ "${{1-}}" = destroyed ]; then
    [ -f $marker ] && [ ! -L $marker ] && grep -qF '"software": "{prefix}"' $marker || exit 0
    for each in {directory}/* {directory}/.[!.]*; do
        case ${{each##*/}} in {system_names}) continue ;; esac
        case $each in $marker | {directory}/destroyed | "{directory}/*" | "{directory}/.[!.]*") ;; *) exit 0 ;; esac
    done
fi
if [ -e {directory}/node.json ]; then
    echo "a node is in {directory}: destroy the cluster or remove the member, then delete that directory" >&2
    exit 4
fi
if [ ! -f {prefix}/before ]; then
    rmdir {prefix} 2>/dev/null || : # nothing else is left
    exit 0
fi
exec 9>{prefix}/lock
flock -w 300 9
made() {{ grep -qx "$1" {prefix}/before; }}
if [ -d /run/systemd/system ] && made unit && [ "${{1-}}" != destroyed ]; then
    systemctl stop raftcluster.service || : # with `destroyed` it is the unit's own end
fi
# Before anything else: a push that finds what is left of this does all of it again.
rm -f {prefix}/arranged {prefix}/releases/*/installed {prefix}/releases/*/SHA256SUMS
if made options; then rm -f {options}; fi
if made command; then rm -f {command}; fi
rm -rf {prefix}/releases {prefix}/current {prefix}/bin {prefix}/current.new {prefix}/said.* {prefix}/*.new
if [ -d {directory} ]; then
    was=$(sed -n 's/^was //p' {prefix}/before)
    [ -n "$was" ] || was='root:root 700'
    chown -R "${{was%% *}}" {directory}
    chmod "${{was#* }}" {directory}
fi
# Before its user, without whom it would be started again and again; from here on systemd does not go on by itself.
if made unit; then
    if [ -d /run/systemd/system ]; then systemctl disable --quiet raftcluster.service || :; fi
    rm -f {unit}
    if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
fi
rm -rf {marks}
if made unit || made user; then
{keep_files}
fi
if made user && id -u {user} >/dev/null 2>&1; then
    userdel {user} >/dev/null 2>&1 || \
{{ echo "the user {user} cannot be removed: do processes run as it?" >&2; exit 1; }}
fi
if made directory && [ -d {directory} ]; then
    find {directory} -mindepth 1 -maxdepth 1 ! -name destroyed ! -name DESTROYED -exec rm -rf {{}} +
    rm -f $marker
    rmdir {directory} 2>/dev/null || : # the archive stays
fi
rm -f $marker
if made log; then rm -f {log}; fi
folders=$(sed -n 's/^folder //p' {prefix}/before)
cd /
rm -f {prefix}/directory {prefix}/supervise {prefix}/uninstall {prefix}/lock {prefix}/before
rmdir {prefix} 2>/dev/null || :
for each in $folders; do rmdir "$each" 2>/dev/null || :; done
"""
