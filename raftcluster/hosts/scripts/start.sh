# shellcheck shell=sh
# Start the node, or restart it unless it runs the release. Argument 4 is run_node.sh, for an adopted program.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
if runs_release; then exit 0; fi
if [ -d /run/systemd/system ]; then
    load_unit
    systemctl reset-failed raftcluster.service 2>/dev/null || :
    systemctl enable --quiet raftcluster.service
    systemctl restart raftcluster.service 9>&- 2>/dev/null ||
        fail "the node does not start: $(journalctl _SYSTEMD_UNIT=raftcluster.service -n 3 --no-pager -o cat)"
    # A removed node reports that it is ready before it exits, so that its unit does not fail at every boot.
    [ ! -e "$directory/REMOVED" ] ||
        fail "the node does not start: it was removed from its cluster; see raftcluster status there"
    exit 0
fi
if running >/dev/null; then
    # The node's user can write any pid into LOCK, so root signals only the process that holds the lock.
    if grep -Eqs "FLOCK +ADVISORY +WRITE +$pid +[^ ]+:$(stat -c %i "$directory/LOCK") " /proc/locks; then
        kill -TERM "$pid"
    else
        setpriv --reuid=@USER@ --regid=@USER@ --clear-groups sh -c "kill -TERM $pid" ||
            fail "process $pid is not the node: delete $directory/LOCK, and try again"
    fi
    left=600
    while running >/dev/null; do
        left=$((left - 1))
        [ $left -gt 0 ] || fail "the node does not end"
        sleep 0.1
    done
fi
(umask 077; : >>@LOG@)
exec 9>&-
if [ -n "$adopted" ]; then set -- sh -euc "$4" sh "$adopted" "$directory"; else set -- "$prefix/supervise"; fi
setsid "$@" </dev/null >>@LOG@ 2>&1 &
