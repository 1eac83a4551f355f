#!/bin/sh
# Unpacks Debian's Postfix, and the libraries that this machine lacks for it, into the new folder $1. It needs no root.
set -eu
target=$1

fetch() { # OPTIONS OF APT-GET
    plan=$(apt-get "$@" --simulate --no-install-recommends install postfix) || return
    libraries=$(echo "$plan" | awk '/^Inst lib/ { print $2 }')
    # shellcheck disable=SC2086
    apt-get "$@" -qq download postfix $libraries
}

if ! fetch; then # The machine's lists of packages are missing or stale, and only root may renew those.
    mkdir -p lists/partial cache
    set -- -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD/cache"
    apt-get "$@" -qq update
    fetch "$@"
fi
for package in ./*.deb; do
    dpkg -x "$package" root
done

folders=$(cd root && find . -name 'lib*.so*' -printf "$target/%h\n" | sort -u | paste -sd:)
mkdir root/programs
cat >root/programs/postconf <<SCRIPT
#!/bin/sh
LD_LIBRARY_PATH='$folders' exec '$target/usr/sbin/postconf' "\$@"
SCRIPT
chmod 755 root/programs/postconf
mv root "$target"
