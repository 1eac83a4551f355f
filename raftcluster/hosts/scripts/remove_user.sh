# shellcheck shell=sh
# Define `remove_user`. This is a part of uninstall.sh, and of the Debian package's postrm.
#
# The next system user would get the same ids, and with them the backups, exported logs and secrets that are left. So the
# user stays if it has any, or if the search does not end well within the unit's TimeoutStopSec. To be quick on a mail
# host, the search skips the system's folders, hidden ones, and those that only another user can enter.

remove_user() {
    uid=$(id -u @USER@ 2>/dev/null) || return 0
    code=0
    owned=$(timeout -s KILL 20 find / -regextype posix-extended \
        -regex '/(dev|proc|run|sys|tmp|usr/(include|lib|share)|var/(cache|tmp))' -prune -o \
        \( -type d -o -name '*.backup' -o -path '/etc/*' \) \( -uid "$uid" -o -gid "$(id -g @USER@)" \) -print -quit -o \
        -type d \( -name '.*' -o ! -perm /011 \) -prune 2>/dev/null) || code=$?
    if [ -z "$owned" ] && [ $code -le 1 ]; then # 1: a file has vanished meanwhile
        userdel @USER@ >/dev/null 2>&1
    else
        echo "raftcluster: the user @USER@ stays, so that no later user gets ${owned:-its files};" \
            "when it has no files any more, run: userdel @USER@" >&2
    fi
}
