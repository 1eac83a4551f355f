# shellcheck shell=sh
# Create the user, $directory and the folder of shared files, which an earlier installation may have left. This is a
# part of arrange.sh, and of the Debian package's postinst.
# shellcheck source-path=SCRIPTDIR
. ./head.sh

id -u @USER@ >/dev/null 2>&1 || useradd --system --user-group --home-dir "$directory" --no-create-home \
    --shell /usr/sbin/nologin @USER@
[ -e "$directory" ] || install -d -m 700 -o @USER@ -g @USER@ "$directory"
[ -e @FILES@ ] || install -d -m 755 @FILES@
chown -hR @USER@ @FILES@ # A group that the administrator has chosen may be what lets Postfix read a table.
