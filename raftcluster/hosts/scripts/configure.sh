# shellcheck shell=sh
# Give an adopted service the options of `serve` in argument 4. If it has other settings, keep those and print "kept".
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
line="RAFTCLUSTER_OPTIONS='$4'"
! grep -qsxF "$line" @OPTIONS@ || exit 0
if grep -qs '^[^#]*=.' @OPTIONS@; then
    echo kept
    exit 0
fi
[ ! -f @OPTIONS@ ] || cp -p @OPTIONS@ @OPTIONS@.new # for its owner and its mode
# The package's file has comments, and the variable without a value.
{ grep -svx RAFTCLUSTER_OPTIONS= @OPTIONS@ || :; printf '%s\n' "$line"; } >@OPTIONS@.new
mv @OPTIONS@.new @OPTIONS@
