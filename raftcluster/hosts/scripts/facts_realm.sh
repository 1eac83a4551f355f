# shellcheck shell=sh
# Print the Kerberos realm in which the host is enrolled, and end the output.
# shellcheck source-path=SCRIPTDIR
. ./facts_head.sh

command -v realm >/dev/null && realm list 2>/dev/null | tell realmd
keytab=/etc/krb5.keytab
if $as_root test -s $keytab 2>/dev/null; then
    sized=$($as_root od -An -tu1 -j8 -N2 $keytab 2>/dev/null | awk '{ print $1 * 256 + $2 }')
    kind=$($as_root od -An -tx1 -N3 $keytab 2>/dev/null | tr -d ' ')
    if [ "$kind" = 050200 ] && [ "${sized:-0}" -gt 0 ] && [ "$sized" -lt 256 ]; then
        $as_root dd if=$keytab bs=1 skip=10 count="$sized" 2>/dev/null | tell keytab
    else
        echo unreadable | tell keytab
    fi
elif [ -e $keytab ]; then
    echo unreadable | tell keytab
fi
echo "= end"
