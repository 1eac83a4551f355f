#!/bin/sh
# Answer ssh's prompt for a password with a line from a named pipe, and refuse every other prompt.

case $1 in
*[Pp]assword*) ;;
*) exit 1 ;;
esac
# The ssh for a jump host inherits this program, but not our options. The password is not for that host.
grep -qF NumberOfPasswordPrompts=1 "/proc/$PPID/cmdline" || exit 1
exec 9<"$0" # a lock, so that concurrent readers get a whole line each
flock 9
until IFS= read -r answer <@PIPE@; do # it is empty if it was opened while the writer before closed it
    [ -p @PIPE@ ] || exit 1
done
printf '%s\n' "$answer"
