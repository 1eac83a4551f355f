"""The shell scripts of the installation steps, as they are sent. Their files in `hosts/scripts/` say what each does.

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
from raftcluster.hosts.script_files import read_script

READINESS: Final = "raftcluster/server/supervisor.py"
"""A file of the releases that tell systemd when they are ready."""

HEAD: Final = read_script(
    "head.sh", COMMAND=COMMAND, LOG=LOG, OPTIONS=OPTIONS, READINESS=READINESS, UNIT=UNIT, USER=USER
)
LOOK: Final = read_script("look.sh", UNIT=UNIT)
COPY: Final = read_script("copy.sh")
ENVIRONMENT: Final = read_script("environment.sh", PIP_WHEELS=PIP_WHEELS)
ACCOUNT: Final = read_script("account.sh", FILES=FILES, USER=USER)
SENDMAIL: Final = read_script("sendmail.sh", USER=USER).rstrip()
INSTALL: Final = read_script("install.sh", ENVIRONMENT=ENVIRONMENT)
ARRANGE: Final = read_script(
    "arrange.sh", ACCOUNT=ACCOUNT, COMMAND=COMMAND, OPTIONS=OPTIONS, SENDMAIL=SENDMAIL, UNIT=UNIT
)
SWITCH: Final = read_script("switch.sh")
ENTER: Final = read_script("enter.sh")
START: Final = read_script("start.sh", LOG=LOG)
STATUS: Final = read_script("status.sh")
