"""The shell scripts for the installation steps, ready to send. Each is documented in its file in `hosts/scripts/`.

Each script runs as root, with `HEAD` prepended. Its first three arguments are PREFIX, DIRECTORY and the release id. No
argument is secret.

A script can be interrupted at any point and re-run, because the files and directories that other steps depend on get
their final names only when complete. Scripts that modify the host hold a lock, because a step from an interrupted push
may still be running.
"""

from typing import Final

from raftcluster.hosts.installation.paths import (
    COMMAND,
    DIRECTORY,
    FILES,
    LOG,
    OPTIONS,
    PACKAGE_COMMAND,
    PACKAGE_UNIT,
    UNIT,
    USER,
)
from raftcluster.hosts.script_files import read_script

HEAD: Final = read_script(
    "head.sh",
    COMMAND=COMMAND,
    DIRECTORY=DIRECTORY,
    LOG=LOG,
    OPTIONS=OPTIONS,
    PACKAGE_COMMAND=PACKAGE_COMMAND,
    PACKAGE_UNIT=PACKAGE_UNIT,
    UNIT=UNIT,
    USER=USER,
)
LOOK: Final = read_script("look.sh", COMMAND=COMMAND, PACKAGE_COMMAND=PACKAGE_COMMAND, UNIT=UNIT, USER=USER)
COPY: Final = read_script("copy.sh")
ENVIRONMENT: Final = read_script("environment.sh")
ACCOUNT: Final = read_script("account.sh", FILES=FILES, USER=USER)
SENDMAIL: Final = read_script("sendmail.sh", USER=USER).rstrip()
INSTALL: Final = read_script("install.sh", ENVIRONMENT=ENVIRONMENT)
ARRANGE: Final = read_script(
    "arrange.sh", ACCOUNT=ACCOUNT, COMMAND=COMMAND, OPTIONS=OPTIONS, SENDMAIL=SENDMAIL, UNIT=UNIT
)
CONFIGURE: Final = read_script("configure.sh", OPTIONS=OPTIONS)
PREPARE_RELEASE: Final = read_script("prepare_release.sh")
SWITCH: Final = read_script("switch.sh")
ENTER: Final = read_script("enter.sh")
START: Final = read_script("start.sh", LOG=LOG, USER=USER)
STATUS: Final = read_script("status.sh", LOG=LOG)
RUN_COMMAND: Final = read_script("command.sh")
