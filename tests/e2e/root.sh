#!/bin/sh
# root.sh SUITE bare|python|minimal: prints the folder with a small Debian of that release, which is made from its
# packages the first time. Only the second kind has Python. A minimal one has only apt and the essential packages, like
# the base of a container image.
# Tests only read it. Delete the folder to have it made again.
set -eu
# shellcheck source=tests/e2e/from_host.sh
. "$(dirname "$0")/from_host.sh"
root=/var/cache/raftcluster-tests/$1-$2
packages=nftables,iproute2,systemd,openssh-server,sudo,tcsh
[ "$2" != python ] || packages=$packages,python3,python3-venv
[ "$2" != minimal ] || packages=apt
mkdir -p "${root%/*}"
exec 9>"$root.lock"
flock 9 # Several workers may ask at once.
if [ ! -d "$root" ]; then
    rm -rf --one-file-system "$root.new"
    mkdir -p "$root.new"
    # The script `sid` serves every release, also one that is newer than debootstrap.
    unshare --mount debootstrap --variant=minbase --include=$packages "$1" "$root.new" "$(mirror)" sid >&2
    : >"$root.new/etc/resolv.conf"
    mv "$root.new" "$root"
fi
echo "$root"
