# shellcheck shell=sh
# Print the facts that the checks before an installation need. The caller sets DIR.
# With cat, a missing file gives an empty fact, where a redirection would give an error.
# shellcheck disable=SC2002
# shellcheck source-path=SCRIPTDIR
. ./facts_head.sh

id -un 2>/dev/null | tell user
id -u | tell uid
uname -n | tell host
uname -m | tell architecture
ldd /bin/sh 2>/dev/null | tell libc
getconf GNU_LIBC_VERSION 2>/dev/null | tell glibc
cat /etc/machine-id 2>/dev/null | tell machine
cat /proc/sys/kernel/random/boot_id 2>/dev/null | tell boot
cat /etc/os-release 2>/dev/null | tell os
[ -d /run/systemd/system ] && echo yes | tell systemd
{
    for each in apt-get dnf zypper pacman apk chronyc timedatectl nft; do command -v $each >/dev/null && echo $each; done
    # The port tests can use either.
    { perl -MIO::Select -MIO::Socket::IP -e 'print "perl\n"' ||
        python3 -c 'from socket import create_server; print("python3")'; } 2>/dev/null </dev/null
} | tell commands
(
    PATH=/usr/sbin:/usr/bin:/sbin:/bin
    for each in useradd tar gzip find; do command -v $each >/dev/null || echo $each; done
    # Those of BusyBox lack options that the installation uses, and --version as well.
    for each in sha256sum flock setsid; do $each --version >/dev/null 2>/dev/null </dev/null || echo $each; done
    [ -d /run/systemd/system ] || setpriv --help 2>/dev/null | grep -q pdeathsig || echo setpriv
) | tell lacks
place=$DIR
if [ -L "$DIR" ]; then
    place=$($as_root readlink -m "$DIR" 2>/dev/null) || place=$DIR
    $as_root test -d "$DIR" || echo "$place" | tell missing_target
fi
while [ ! -d "$place" ] && [ "$place" != / ]; do place=$(dirname "$place"); done
echo "$place" | tell place
df -Pk "$place" 2>/dev/null | tail -n 1 | tell disk
stat -f -c %T "$place" 2>/dev/null | tell filesystem
awk -v place="$place" '{ gsub(/\\040/, " ", $2); n = length($2); m = ($2 == "/") ? "/" : $2 "/"
    if (index(place "/", m) == 1 && n >= best) { best = n; found = $4 } } END { print found }' \
    /proc/mounts 2>/dev/null | tell mount
$as_root dd if="$DIR/node.json" iflag=nofollow,nonblock bs=64k count=16 2>/dev/null | tell node
$as_root dd if="$DIR/certificates/trust.json" iflag=nofollow,nonblock bs=64k count=16 2>/dev/null | tell trust
if $as_root test -e "$DIR/VERSION" 2>/dev/null; then echo yes
elif [ -e "$DIR" ] && [ "$(id -u)" != 0 ] && [ -z "$as_root" ]; then echo unknown; fi | tell directory
for each in /opt/raftcluster/bin/raftcluster "$(command -v raftcluster)"; do
    [ -x "$each" ] && "$each" --version 2>/dev/null && break
done | tell version
if command -v nft >/dev/null; then $as_root nft -j -t list ruleset 2>/dev/null | tell nft; fi
for each in iptables-nft-save ip6tables-nft-save; do
    if command -v $each >/dev/null; then $as_root $each 2>/dev/null | tell $each; fi
done
