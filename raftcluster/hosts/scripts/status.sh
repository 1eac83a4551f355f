# shellcheck shell=sh
# Wait until the node runs the release and has a leader, and print its status. Argument 4 is the number of attempts.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

left=$4
while :; do
    if runs_release; then
        if said=$("$program" -C "$directory" status --json 2>/dev/null); then
            case $said in *'"leader": "'*) echo "$said"; exit 0 ;; esac
        fi
    fi
    left=$((left - 1))
    [ $left -gt 0 ] || break
    sleep 0.3
done
tail -n 3 @LOG@ >&2 2>/dev/null || :
[ ! -d /run/systemd/system ] || journalctl -u raftcluster.service -n 3 --no-pager -o cat >&2 || :
fail "the node of this release does not run with a leader"
