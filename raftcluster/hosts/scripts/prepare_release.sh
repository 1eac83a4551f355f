# shellcheck shell=sh
# Give the installed release the operator's libraries, and fail if it cannot replace the active one.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
for each in "$release"/venv/lib/python3*/site-packages/raftcluster/lifecycle/new_release.py; do
    # An artefact of 3.0, to which an operator may go back, has no such module.
    [ ! -f "$each" ] || "$release/venv/bin/python" -I -m raftcluster.lifecycle.new_release "$directory" 9>&-
done
