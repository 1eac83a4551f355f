# shellcheck shell=sh
# Make the release the active one.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
[ -f "$release/installed" ] || fail "$release is not installed"
ln -sfn "releases/$id" "$prefix/current.new"
mv -T "$prefix/current.new" "$prefix/current"
[ -L "$prefix/bin" ] || ln -s current/venv/bin "$prefix/bin"
