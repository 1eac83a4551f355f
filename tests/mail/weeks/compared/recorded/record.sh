#!/bin/bash
# Record the databases in this folder with the real postgrey, whose keys for the senders in passed.txt often differ from ours.
# As root, with Debian's postgrey:
#
#     unshare --net --pid --fork --kill-child --mount-proc bash tests/mail/weeks/compared/recorded/record.sh
set -eu
cd "$(dirname "$0")"
ip link set lo up
work=$(mktemp -d)
chmod 777 "$work"
trap 'rm -rf "$work"' EXIT

ask() { # port client sender recipient
    exec 3<>"/dev/tcp/127.0.0.1/$1"
    printf '%s\n' request=smtpd_access_policy client_name=mail.example.net "client_address=$2" "sender=$3" "recipient=$4" '' >&3
    head -1 <&3
}

# The times are moved, so that the recording ends an hour before the weeks begin: see START in ../surroundings.py.
dump() { # folder
    perl -MBerkeleyDB -e '
        my $environment = BerkeleyDB::Env->new(-Home => $ARGV[0], -Flags => DB_JOINENV) or die $BerkeleyDB::Error;
        my $shift = 1798200000 - 3600 - time;
        for my $file ("postgrey.db", "postgrey_clients.db") {
            tie my %rows, "BerkeleyDB::Btree", -Filename => $file, -Env => $environment, -Flags => DB_RDONLY or die $!;
            print "format=print\nHEADER=END\n";
            for my $key (sort keys %rows) {
                my $value = $rows{$key} =~ s/\d{10}/$& + $shift/ger;
                printf " %s\n %s\n", $key =~ s/[^ -\[\]-~]/sprintf "\\%02x", ord $&/ger, $value;
            }
            print "DATA=END\n";
        }' "$1"
}

record() { # name port option...
    install -d -o postgrey "$work/$1"
    postgrey -q --inet="127.0.0.1:$2" --dbdir="$work/$1" --delay=1 "${@:3}" &
    until (: <>"/dev/tcp/127.0.0.1/$2") 2>/dev/null; do sleep 0.2; done
    for _ in first retry; do
        while read -r client sender recipient; do ask "$2" "$client" "$sender" "$recipient"; done <passed.txt
        sleep 3
    done
    ask "$2" 203.0.113.7 waiting@example.net box@example.org
    dump "$work/$1" >"$1.txt"
}

record postgrey 10001
record postgrey-privacy 10002 --privacy
