# shellcheck shell=sh
# Unpack the Python of $release, which own_python.py describes, and create the virtual environment from the wheels alone.
# This is a part of install.sh, and of the Debian package's postinst.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

python=$release/python
rm -rf "$release/venv" "$python"
mkdir "$python"
tar -xzf "$release"/wheels/python-*.tar.gz -C "$python"
# The host's own glibc is better if it is new enough, because the host keeps it up to date.
if [ -d "$python/libc" ] &&
    find "$python/bin" "$python"/lib* -name libc -prune -o \( -name python3 -o -name '*.so*' \) -exec ldd {} + 2>&1 |
    grep -q 'version .GLIBC_.* not found'; then
    mv "$python"/libc/*.so* "$python/lib"
    printf '%s\0' "$python/lib/ld.so" |
        dd of="$python/bin/python3" bs=1 seek="$(cat "$python/libc/offset")" conv=notrunc status=none
fi
rm -rf "$python/libc"
# The node's user may not write here, and would compile the modules again at each start.
"$python/bin/python3" -I -m compileall -q "$python"
"$python/bin/python3" -I -m venv --without-pip "$release/venv"
PIP_CONFIG_FILE=/dev/null "$release/venv/bin/python" -I "$(echo "$release"/wheels/pip-*.whl)/pip" --isolated install --quiet \
    --no-input --disable-pip-version-check --no-cache-dir --no-index --no-deps "$release"/wheels/*.whl
"$release/venv/bin/raftcluster" --version >/dev/null
