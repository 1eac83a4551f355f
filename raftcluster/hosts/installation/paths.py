"""The layout of an installation on a host, and its generated files: the systemd unit and two scripts.

PREFIX/releases/ID/SHA256SUMS, wheels/   the artefact; ID is a prefix of its hash
PREFIX/releases/ID/python/               the interpreter, unpacked from the artefact
PREFIX/releases/ID/venv/                 installed from the artefact; `installed` appears next to it when complete
PREFIX/libraries/python3.N/              the operator's libraries, shared by all releases with that Python
PREFIX/current -> releases/ID            the active release: upgrades and rollbacks replace this link
PREFIX/bin -> current/venv/bin
PREFIX/supervise                         runs the node under a supervisor other than systemd, as root
PREFIX/uninstall                         removes the installation
PREFIX/before                            lists the items that did not exist before the first push
PREFIX/directory                         the node's data directory

A destroyed node requests removal by leaving a marker in its data directory. Root runs `uninstall`, which reads the
marker but no other file owned by the node's user. That user can therefore request this removal and nothing else.
"""

import hashlib
from dataclasses import dataclass
from typing import Final

from raftcluster.hosts.script_files import read_script
from raftcluster.internal.system.launcher import DIRECTORY as DIRECTORY
from raftcluster.internal.system.launcher import LOG as LOG
from raftcluster.storage.directory import NODE_PATTERNS

PREFIX: Final = "/opt/raftcluster"
FILES: Final = "/var/lib/raftcluster-files"
"""The directory for `serve --files`. It is the same on all hosts, so that they can share one main.cf."""
MARKS: Final = "/var/lib/raftcluster-marks"
"""The directory for `serve --marks`. It is outside the data directory, so that it can be on a different volume."""
RUNTIME: Final = "/run/raftcluster"
"""The unit's directory for sockets. It outlasts the service, so an uninstallation has to remove it."""
USER: Final = "raftcluster"
UNIT: Final = "/etc/systemd/system/raftcluster.service"
OPTIONS: Final = "/etc/default/raftcluster"
"""The environment file for `serve`. Command-line options go in its RAFTCLUSTER_OPTIONS variable."""
COMMAND: Final = "/usr/local/bin/raftcluster"
PACKAGE_COMMAND: Final = "/usr/bin/raftcluster"
PACKAGE_UNIT: Final = "/usr/lib/systemd/system/raftcluster.service"
"""The unit of the Debian package. `UNIT` overrides it."""
REMOVE_USER: Final = read_script("remove_user.sh", USER=USER).rstrip()
RUN_NODE: Final = read_script("run_node.sh", FILES=FILES, MARKS=MARKS, OPTIONS=OPTIONS, USER=USER).rstrip()
_OURS: Final = "# Written by raftcluster push; what is changed here is lost at the next one."
KEEP_FILES: Final = read_script("keep_files.sh", FILES=FILES).rstrip()
"""Shell fragment that preserves the shared tables whenever raftcluster is uninstalled.

Postfix defers all mail while a table is missing, so the directory is deleted only if empty. The tables are chowned to
root, because the uid of the node's user may be reused later.
"""


@dataclass(frozen=True, slots=True)
class HostPaths:
    """The installation prefix and data directory on a host."""

    prefix: str = PREFIX
    directory: str = DIRECTORY

    @property
    def program(self) -> str:
        """The path of the active release's `raftcluster` command."""
        return f"{self.prefix}/bin/raftcluster"

    def files(self) -> dict[str, str]:
        """Return the contents of the generated files, keyed by "unit", "supervise" and "uninstall"."""
        values = {
            "OURS": _OURS,
            "PREFIX": self.prefix,
            "DIRECTORY": self.directory,
            "PROGRAM": self.program,
            "USER": USER,
            "UNIT": UNIT,
            "OPTIONS": OPTIONS,
            "COMMAND": COMMAND,
            "LOG": LOG,
            "PACKAGE_UNIT": PACKAGE_UNIT,
            "REMOVE_USER": REMOVE_USER,
            "RUN_NODE": RUN_NODE,
            "MARKS": MARKS,
            "RUNTIME": RUNTIME,
            "KEEP_FILES": KEEP_FILES,
            "NODE_NAMES": " | ".join(NODE_PATTERNS),
        }
        return {
            "unit": unit(self.program, self.directory, _OURS, f"{self.prefix}/uninstall destroyed"),
            "supervise": read_script("supervise.sh", **values),
            "uninstall": read_script("uninstall.sh", **values),
        }

    @property
    def digest(self) -> str:
        """The SHA-256 of the generated files' contents."""
        return hashlib.sha256("\0".join(self.files().values()).encode()).hexdigest()


def unit(program: str, directory: str, origin: str, end: str = "") -> str:
    """Return the systemd unit for a node.

    `origin` is a comment for the unit's first line. The command `end` is run as root each time the node exits.

    The node's user has a single capability, CAP_NET_ADMIN, for its nftables table. `ProtectSystem` is not `strict`,
    because the operator chooses the directories for sockets, backups and exported logs, and an alarm command may write
    to the mail queue.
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
# A container that has mounted this folder for the worker socket would not see a new one.
RuntimeDirectoryPreserve=yes
UMask=0077
LimitCORE=0
LimitNOFILE=65536
Environment=RAFTCLUSTER_FILES={FILES}
Environment=RAFTCLUSTER_MARKS={MARKS}
EnvironmentFile=-{OPTIONS}
# A node, one of a destroyed cluster whose end was cut off, or a host that forms a cluster, alone or with its peers.
ExecCondition=+/bin/sh -c '[ -e {directory}/VERSION ] || [ -e {directory}/DESTROYED ] || \
[ -n "$$RAFTCLUSTER_PEERS" ] || \\
    echo "$$RAFTCLUSTER_STANDALONE" | grep -qixE "1|t|true|y|yes|on" || \\
    echo "$$RAFTCLUSTER_OPTIONS" | grep -q -e --peers -e --standalone'
ExecStartPre=+/bin/mkdir -p -m 700 {directory}
# init, join and restore are run by root; whose files they are is settled here. The slash follows a symbolic link.
ExecStartPre=+/bin/chown -R {USER}:{USER} {directory}/
# As a StateDirectory this folder would be a mount point, which the end of a destroyed node could not remove.
ExecStartPre=+/usr/bin/install -d -o {USER} -g {USER} {MARKS}
ExecStart={program} -C {directory} serve $RAFTCLUSTER_OPTIONS
{after}Restart=on-failure
RestartSec=2
# 13: the node was removed from its cluster, as intended. 18: its data must not be used.
SuccessExitStatus=13
RestartPreventExitStatus=13 18
TimeoutStartSec=240
TimeoutStopSec=60

[Install]
WantedBy=multi-user.target
"""
