#!/bin/sh
# The proof that a checkout is all one needs: bare.sh ['VERB ARGUMENTS'...], by default demo and test.
#
# Two chroots of a Debian 12 with nothing but its essential packages, and the interpreter $PYTHON. In one, root runs the
# verbs. In the other an ordinary user tries, is told the one line to have run as root (exit 3), root runs exactly that
# line, and the user runs the verbs. From this host the chroots get what leads to its package sources: apt and pip
# configuration, certificates.
set -eu
[ $# -gt 0 ] || set -- demo test
checkout=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=tests/e2e/from_host.sh
. "$checkout/tests/e2e/from_host.sh"
work=$(mktemp -d /var/tmp/raftcluster-bare.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
trap 'exit 130' INT TERM
user=1000
: "${PYTHON:=python3}"

say() { echo "bare: $*"; }
fail() { say "$*"; exit 1; }

inside() { # CHROOT UID COMMAND: in its own mount and process namespace, with an empty environment
    chroot=$work/$1 uid=$2 command=$3
    [ "$uid" = 0 ] && home=/root || home=/home/guest
    set -- env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "HOME=$home"
    while IFS= read -r setting; do
        set -- "$@" "$setting"
    done <"$work/environment"
    # shellcheck disable=SC2016
    unshare --mount --pid --fork --kill-child sh -c '
        set -e
        root=$1 uid=$2
        shift 2
        mount --bind "$root" "$root" # a root that is a mount, as `ip netns` wants it
        mount -t proc proc "$root/proc"
        mount --rbind /dev "$root/dev"
        exec chroot --userspec="$uid:$uid" --groups= "$root" "$@"
    ' sh "$chroot" "$uid" "$@" sh -c "cd $home/project && $command" </dev/null
}

say "a Debian 12 with nothing"
debootstrap --variant=minbase bookworm "$work/base" "$(mirror)" >"$work/log" 2>&1 || fail "$(tail -n 1 "$work/log")"
[ ! -d /etc/apt ] || rm -rf "$work/base/etc/apt"
copy_package_settings "$work/base"
copy_python "$work/base"
package_variables >"$work/environment"
# The copy of Python would look for time zones where the original is installed.
echo PYTHONTZPATH=/usr/share/zoneinfo >>"$work/environment"
copy_project "$checkout" "$work/base/root/project"
chroot "$work/base" useradd --uid $user --create-home guest
cp -R "$work/base/root/project" "$work/base/home/guest/project"
[ ! -d "$work/base/root/.config" ] || cp -R "$work/base/root/.config" "$work/base/home/guest/"
chroot "$work/base" chown -R $user:$user /home/guest
cp -a "$work/base" "$work/root"
mv "$work/base" "$work/user"

step() { # CHROOT UID COMMAND
    began=$(date +%s)
    code=0
    inside "$@" >"$work/log" 2>&1 || code=$?
    [ "$code" = 0 ] || { cat "$work/log"; fail "$3 as uid $2: exit $code"; }
    say "$3 as uid $2: $(($(date +%s) - began)) s; $(grep -v '^[[:space:]]*$' "$work/log" | tail -n 1)"
}

code=0
line=$(inside user $user './run test' 2>"$work/log") || code=$?
[ "$code" = 3 ] || { cat "$work/log"; fail "./run test without its packages: exit $code instead of 3"; }
case $line in
    *"
"*) fail "more than one line: $line" ;;
    'apt-get update && '*) say "a user is told: $line" ;;
    *) fail "not the line to run: $line" ;;
esac
step user 0 "cd / && $line"
for verb; do
    case $verb in
        chaos*) ;; # root only
        *) step user $user "./run $verb" ;;
    esac
    step root 0 "./run $verb"
done
say "everything runs on a bare machine"
