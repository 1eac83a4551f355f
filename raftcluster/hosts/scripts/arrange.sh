# shellcheck shell=sh
# Create the user, the data directory and `HostPaths.files`. Argument 4 is the digest of these files, 5 to 7 are the
# files, and 8 has the initial options of `serve`.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
digest=$4 unit=$5 supervise=$6 uninstall=$7 options=$8
put() { # MODE FILE CONTENT; an existing file keeps its owner and its mode
    if [ -f "$2" ]; then cp -p "$2" "$2.new"; else install -m "$1" /dev/null "$2.new"; fi
    printf '%s' "$3" >"$2.new"
    mv "$2.new" "$2"
}
put 755 "$prefix/uninstall" "$uninstall"
put 644 "$prefix/directory" "$directory
"
put 755 "$prefix/supervise" "$supervise"
@ACCOUNT@
if grep -qx user "$prefix/before"; then @SENDMAIL@; fi
[ -e @OPTIONS@ ] || put 644 @OPTIONS@ "RAFTCLUSTER_OPTIONS='$options'
"
if grep -qx unit "$prefix/before"; then
    mkdir -p "$(dirname @UNIT@)"
    put 644 @UNIT@ "$unit"
fi
if grep -qx command "$prefix/before" && [ ! -e @COMMAND@ ]; then
    mkdir -p "$(dirname @COMMAND@)"
    ln -sfn "$prefix/bin/raftcluster" @COMMAND@
fi
load_unit
echo "$digest" >"$prefix/arranged.new"
mv "$prefix/arranged.new" "$prefix/arranged"
