# shellcheck shell=sh
# Unpack Python, and create the virtual environment.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
[ ! -f "$release/installed" ] || exit 0
@ENVIRONMENT@
date -u +%Y-%m-%dT%H:%M:%SZ >"$release/installed.new"
sync
mv "$release/installed.new" "$release/installed"
