# shellcheck shell=sh
# Start the node, or restart it unless it runs the release.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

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
(umask 077; : >>@LOG@)
exec 9>&-
setsid "$prefix/supervise" </dev/null >>@LOG@ 2>&1 &
