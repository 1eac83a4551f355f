# shellcheck shell=sh
# Create the virtual environment of $release from its wheels alone, with the pip that comes with $python. This is a part
# of install.sh, and of the Debian package's postinst.
#
# The names of wheels contain no spaces, and each must become an argument of its own.
# shellcheck disable=SC2012,SC2046
# shellcheck source-path=SCRIPTDIR
. ./install.sh

rm -rf "$release/venv"
pip=$("$python" -I -c '@PIP_WHEELS@print(*wheels[-1:])')
[ -n "$pip" ] || fail "$python comes without a wheel of pip"
"$python" -I -m venv --without-pip "$release/venv"
# By name, so that pip chooses the wheels for this Python.
PIP_CONFIG_FILE=/dev/null "$release/venv/bin/python" -I "$pip/pip" --isolated install --quiet \
    --no-input --disable-pip-version-check --no-cache-dir --no-index --no-deps \
    --find-links "$release/wheels" $(ls "$release/wheels" | cut -d- -f1 | sort -u)
"$release/venv/bin/raftcluster" --version >/dev/null
