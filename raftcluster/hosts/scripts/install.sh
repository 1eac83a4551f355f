# shellcheck shell=sh
# Create the virtual environment. Argument 4 is the interpreter.
#
# The variable `python` is for environment.sh, which is inserted below.
# shellcheck disable=SC2034
# shellcheck source-path=SCRIPTDIR
. ./head.sh

lock
python=$4
[ ! -f "$release/installed" ] || exit 0
@ENVIRONMENT@
date -u +%Y-%m-%dT%H:%M:%SZ >"$release/installed.new"
sync
mv "$release/installed.new" "$release/installed"
