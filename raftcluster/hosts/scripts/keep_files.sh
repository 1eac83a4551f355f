# shellcheck shell=sh
# Keep the shared tables when the program is removed. This is a part of uninstall.sh, and of the Debian package's
# postrm.

if [ -d @FILES@ ] && ! rmdir @FILES@ 2>/dev/null; then
    chown -hR root:root @FILES@
    echo "raftcluster: the tables in @FILES@ stay; delete them when no mail server reads them any more" >&2
fi
