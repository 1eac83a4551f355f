# shellcheck shell=sh
# Connect standard input and output to a Unix socket. The arguments are a mark, and the sockets in order of preference.
#
# Each line of input asks for one attempt, whose answer is a line with the mark and an errno. After the errno 0, bytes
# are copied in both directions until either side ends. A minimal Debian has only Perl, and Red Hat has only Python.
# shellcheck disable=SC2016

mark=$1
shift
if perl -MSocket -e 1 2>/dev/null </dev/null; then
    relay() {
        perl -MSocket -e '
            my ($mark, $path) = @ARGV;
            $| = 1;
            sub copy {
                my ($from, $to) = @_;
                binmode $_ for $from, $to;
                while (sysread $from, my $data, 65536) {
                    substr($data, 0, syswrite($to, $data) || return) = "" while length $data;
                }
            }
            my $node;
            my $is_open = socket($node, AF_UNIX, SOCK_STREAM, 0) && connect($node, pack_sockaddr_un($path));
            print "$mark ", ($is_open ? 0 : $! + 0), "\n";
            exit 75 unless $is_open;
            $SIG{PIPE} = "IGNORE";
            defined(my $child = fork) or die "fork: $!";
            if (!$child) { copy(\*STDIN, $node); shutdown $node, 2; exit }
            copy($node, \*STDOUT);
            kill "KILL", $child;
        ' -- "$@"
    }
elif command -v python3 >/dev/null; then
    relay() {
        python3 -I -S -c '
import os, socket, sys, threading
def copy(source, target):
    try:
        for data in iter(lambda: os.read(source, 65536), b""):
            while data:
                data = data[os.write(target, data):]
    except OSError:
        pass
def send():
    copy(0, node.fileno())
    node.shutdown(socket.SHUT_RDWR)
node = socket.socket(socket.AF_UNIX)
errno = node.connect_ex(sys.argv[2])
print(sys.argv[1], errno, flush=True)
if errno:
    sys.exit(75)
threading.Thread(target=send, daemon=True).start()
copy(node.fileno(), 1)
' "$@"
    }
else
    echo "a client needs perl or python3 on this host: install one of them" >&2
    exit 1
fi

while read -r _; do
    for socket in "$@" "$1"; do
        [ ! -w "$socket" ] || break
    done
    relay "$mark" "$socket"
    status=$?
    [ $status = 75 ] || exit $status
done
