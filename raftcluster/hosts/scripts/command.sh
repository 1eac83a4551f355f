# shellcheck shell=sh
# Run the node's `raftcluster`, or else the one in the account's PATH, with the script's arguments from the fourth on.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

shift 3
PATH=$login_path
[ -x "$program" ] || program=raftcluster
exec "$program" -C "$directory" "$@"
