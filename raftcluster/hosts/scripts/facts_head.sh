# shellcheck shell=sh
# Every query for a host's facts begins with this. It finds out whether the user can act as root.
#
# The scripts that follow this one use its variables.
# shellcheck disable=SC2034

PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH:/usr/local/bin
LC_ALL=C; export PATH LC_ALL
tell() { echo "= $1"; sed 's/^/	/'; echo; }
echo "= hello"; echo "	raftcluster-probe 1"
date +%s.%N | tell now
as_root=
if [ "$(id -u)" != 0 ]; then
    if command -v sudo >/dev/null; then
        if sudo -n true 2>/dev/null; then as_root='sudo -n'; echo free | tell sudo; else echo password | tell sudo; fi
    fi
fi
