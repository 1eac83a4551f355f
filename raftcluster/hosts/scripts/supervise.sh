#!/bin/sh
# This script is installed as PREFIX/supervise.
#
# shellcheck source-path=SCRIPTDIR
. ./run_node.sh

@OURS@
# The node in the foreground, for a supervisor that runs it as root; SIGTERM ends it. With systemd: the unit.
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
@PREFIX@/uninstall destroyed >&2 # what was cut off
[ -e @PREFIX@/supervise ] || exit 0
set -- @PROGRAM@ @DIRECTORY@
@RUN_NODE@
@PREFIX@/uninstall destroyed >&2
exit "$code"
