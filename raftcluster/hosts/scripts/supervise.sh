#!/bin/sh
# This script is installed as PREFIX/supervise.
#
# The file of options exists only on the host.
# Older versions of shellcheck do not see that `set -a` exports the variables.
# shellcheck disable=SC1091,SC2034

@OURS@
# The node in the foreground, for a supervisor that runs it as root; SIGTERM ends it. With systemd: the unit.
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
@PREFIX@/uninstall destroyed >&2 # what was cut off
[ -e @PREFIX@/supervise ] || exit 0
RAFTCLUSTER_OPTIONS=
set -a
RAFTCLUSTER_FILES=@FILES@
RAFTCLUSTER_MARKS=@MARKS@
[ ! -f @OPTIONS@ ] || . @OPTIONS@
set +a
umask 077
mkdir -p @DIRECTORY@
chown -R @USER@:@USER@ @DIRECTORY@
install -d -o @USER@ -g @USER@ @MARKS@
# shellcheck disable=SC2086
setpriv --reuid=@USER@ --regid=@USER@ --init-groups --inh-caps=-all,+net_admin --ambient-caps=-all,+net_admin \
    --bounding-set=-all,+net_admin --no-new-privs --pdeathsig TERM @PROGRAM@ -C @DIRECTORY@ serve $RAFTCLUSTER_OPTIONS &
node=$!
trap 'kill -TERM $node 2>/dev/null || :' TERM INT HUP
code=0
wait $node || code=$?
while kill -0 $node 2>/dev/null; do # a signal ends `wait`, not the node
    code=0
    wait $node || code=$?
done
trap - TERM INT HUP
@PREFIX@/uninstall destroyed >&2
exit $code
