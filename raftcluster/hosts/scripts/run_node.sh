# shellcheck shell=sh
# Run the node as its user without systemd, and leave its exit status in $code. The arguments are the program and the
# data directory. This is a part of supervise.sh, and start.sh runs it for an adopted program.
#
# The file of options exists only on the host.
# Older versions of shellcheck do not see that `set -a` exports the variables.
# shellcheck disable=SC1091,SC2034

program=$1 directory=$2
RAFTCLUSTER_OPTIONS=
set -a
RAFTCLUSTER_FILES=@FILES@
RAFTCLUSTER_MARKS=@MARKS@
[ ! -f @OPTIONS@ ] || . @OPTIONS@
set +a
umask 077
mkdir -p "$directory"
chown -R @USER@:@USER@ "$directory/" # with the slash, also behind a symbolic link
install -d -o @USER@ -g @USER@ @MARKS@
# shellcheck disable=SC2086
setpriv --reuid=@USER@ --regid=@USER@ --init-groups --inh-caps=-all,+net_admin --ambient-caps=-all,+net_admin \
    --bounding-set=-all,+net_admin --no-new-privs --pdeathsig TERM "$program" -C "$directory" serve $RAFTCLUSTER_OPTIONS &
node=$!
trap 'kill -TERM $node 2>/dev/null || :' TERM INT HUP
code=0
wait $node || code=$?
while kill -0 $node 2>/dev/null; do # a signal ends `wait`, not the node
    code=0
    wait $node || code=$?
done
trap - TERM INT HUP
