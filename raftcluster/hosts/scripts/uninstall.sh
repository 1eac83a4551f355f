#!/bin/sh
# This script is installed as PREFIX/uninstall.

@OURS@
# Takes away what raftcluster push has put on this host; what was there before stays. With `destroyed`: only when the node's end
# has asked for it. May be repeated; what was cut off is finished by the next.
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
marker=@DIRECTORY@/DESTROYED
if [ "${1-}" = destroyed ]; then
    [ -f $marker ] && [ ! -L $marker ] && grep -qF '"software": "@PREFIX@"' $marker || exit 0
    for each in @DIRECTORY@/* @DIRECTORY@/.[!.]*; do
        case ${each##*/} in @NODE_NAMES@) exit 0 ;; esac
    done
fi
if [ -e @DIRECTORY@/node.json ]; then
    echo "a node is in @DIRECTORY@: destroy the cluster, or remove the member and run raftcluster destroy --this-host" >&2
    exit 4
fi
if [ ! -f @PREFIX@/before ]; then
    rmdir @PREFIX@ 2>/dev/null || : # nothing else is left
    exit 0
fi
exec 9>@PREFIX@/lock
flock -w 300 9
made() { grep -qx "$1" @PREFIX@/before; }
# The Debian package needs the user, the options and the folders, even if it was installed after the push.
has_package() { [ -f @PACKAGE_UNIT@ ]; }
@REMOVE_USER@
if [ -d /run/systemd/system ] && made unit && [ "${1-}" != destroyed ]; then
    systemctl stop raftcluster.service || : # with `destroyed` it is the unit's own end
fi
# Before anything else: a push that finds what is left of this does all of it again.
rm -f @PREFIX@/arranged @PREFIX@/releases/*/installed @PREFIX@/releases/*/SHA256SUMS
if made options && ! has_package; then rm -f @OPTIONS@; fi
if made command; then rm -f @COMMAND@; fi
rm -rf @PREFIX@/releases @PREFIX@/libraries @PREFIX@/current @PREFIX@/bin @PREFIX@/current.new @PREFIX@/said.* @PREFIX@/*.new
if [ -d @DIRECTORY@ ]; then
    was=$(sed -n 's/^was //p' @PREFIX@/before)
    # Up to 0.7, a push recorded the mode of a symbolic link itself.
    if [ -L @DIRECTORY@ ] && [ "${was#* }" = 777 ]; then was=; fi
    [ -n "$was" ] || was="root:root $(stat -L -c %a @DIRECTORY@)"
    if id -u @USER@ >/dev/null 2>&1; then chown -R --from=@USER@ "${was%% *}" @DIRECTORY@/; fi
    chmod "${was#* }" @DIRECTORY@
fi
# Before its user, without whom it would be started again and again; from here on systemd does not go on by itself.
if made unit; then
    if has_package; then # Its unit takes over, and is enabled if ours was.
        find /etc/systemd/system -lname @UNIT@ -exec ln -sfn @PACKAGE_UNIT@ {} \;
    elif [ -d /run/systemd/system ]; then
        systemctl disable --quiet raftcluster.service || :
    fi
    if [ -d /run/systemd/system ]; then systemctl reset-failed raftcluster.service 2>/dev/null || :; fi
    rm -f @UNIT@
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
        # For the unit's own commands this folder is a mount point, so another unit has to remove it.
        has_package || systemd-run --quiet --collect --service-type=oneshot rm -rf @RUNTIME@ 9>&- || :
    fi
fi
rm -rf @MARKS@
if { made unit || made user; } && ! has_package; then
@KEEP_FILES@
fi
if made user && ! has_package; then
    remove_user || { echo "the user @USER@ cannot be removed: do processes run as it?" >&2; exit 1; }
fi
if made directory && [ -d @DIRECTORY@ ]; then
    for each in @DIRECTORY@/* @DIRECTORY@/.[!.]*; do
        case ${each##*/} in @NODE_NAMES@) rm -rf "$each" ;; esac
    done
    rm -f $marker
    rmdir @DIRECTORY@ 2>/dev/null || : # the archive and an operator's files stay
fi
rm -f $marker
if made log; then rm -f @LOG@; fi
folders=$(sed -n 's/^folder //p' @PREFIX@/before)
cd /
rm -f @PREFIX@/directory @PREFIX@/supervise @PREFIX@/uninstall @PREFIX@/lock @PREFIX@/before
rmdir @PREFIX@ 2>/dev/null || :
for each in $folders; do rmdir "$each" 2>/dev/null || :; done
