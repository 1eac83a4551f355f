"""Port tests: each host briefly listens on the cluster port, and all others connect to it.

An accepted connection proves little, because the address may belong to a different host. Each listener therefore sends
a random token that it was given, and the connecting host verifies the token. If a node or another program already holds
the port, we cannot listen there, and an accepted connection has to suffice.

The tests run before anything is installed, so they use what a minimal system has: Perl on Debian and Ubuntu, and Python
on Red Hat. A listener exits when its standard input closes, so no listener is left behind if the host that runs the
preflight checks fails.
"""

import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from raftcluster.errors import RaftclusterError
from raftcluster.hosts.discovery.candidate import Reach
from raftcluster.hosts.remote.shell import RunningCommand, Shell
from raftcluster.internal.concurrency.threads import ThreadPool

CONNECT_SECONDS: Final = 3.0
START_SECONDS: Final = 20.0
"""Timeout for logging in and starting an interpreter."""
WORKERS: Final = 16
PERL: Final = "perl"
_PYTHON_LISTEN: Final = """
import socket, sys, threading
port, token = int(sys.argv[1]), sys.argv[2].encode()
try:
    if socket.has_dualstack_ipv6():
        server = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
    else:
        server = socket.create_server(("", port))
except OSError as error:
    print("taken", error.strerror, flush=True)
    sys.exit()
def serve():
    while True:
        try:
            connection, _ = server.accept()
            connection.sendall(token)
            connection.close()
        except OSError:
            pass
threading.Thread(target=serve, daemon=True).start()
print("listening", flush=True)
sys.stdin.read()
"""
_PYTHON_CONNECT: Final = """
import errno, socket, sys, threading
seconds = float(sys.argv[1])
def connect(key, host, port, token):
    try:
        with socket.create_connection((host, port), seconds) as connection:
            connection.settimeout(seconds)
            reach = "open"
            if token:
                try:
                    received = b""
                    while len(received) < len(token) and (more := connection.recv(64)):
                        received += more
                    reach = "open" if received == token.encode() else "another"
                except OSError:
                    reach = "another"
    except (socket.gaierror, UnicodeError):
        reach = "unresolved"
    except ConnectionError:
        reach = "refused"
    except TimeoutError:
        reach = "silent"
    except OSError as error:
        reach = "unreachable" if error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH) else "silent"
    sys.stdout.write(key + " " + reach + "\\n")
for at in range(2, len(sys.argv), 4):
    threading.Thread(target=connect, args=sys.argv[at : at + 4]).start()
"""
_PERL_LISTEN: Final = r"""
use IO::Select; use IO::Socket::IP;
my ($port, $token) = @ARGV;
($|, $SIG{PIPE}) = (1, "IGNORE");
my @options = (LocalPort => $port, Listen => 128, ReuseAddr => 1, GetAddrInfoFlags => 0);
my $server = IO::Socket::IP->new(LocalHost => "::", V6Only => 0, @options);
$server ||= IO::Socket::IP->new(LocalHost => "0.0.0.0", @options) unless $!{EADDRINUSE};
unless ($server) { print "taken $!\n"; exit }
print "listening\n";
while (my @ready = IO::Select->new(\*STDIN, $server)->can_read) {
    exit if grep { $_ != $server } @ready and not sysread STDIN, my $ignored, 4096;
    next unless grep { $_ == $server } @ready;
    my $connection = $server->accept or next;
    print $connection $token;
}
"""
_PERL_CONNECT: Final = r"""
use IO::Select; use IO::Socket::IP;
my $seconds = shift;
sub reach {
    my ($host, $port, $token) = @_;
    my $connection = IO::Socket::IP->new(
        PeerHost => $host, PeerPort => $port, Timeout => $seconds, GetAddrInfoFlags => 0);
    unless ($connection) {
        return "unresolved" if $!{EINVAL};
        return "refused" if $!{ECONNREFUSED} or $!{ECONNRESET};
        return ($!{EHOSTUNREACH} or $!{ENETUNREACH}) ? "unreachable" : "silent";
    }
    my $received = "";
    while (length($received) < length($token) and IO::Select->new($connection)->can_read($seconds)) {
        sysread $connection, $received, 64, length($received) or last;
    }
    return $received eq $token ? "open" : "another";
}
while (my ($key, @target) = splice @ARGV, 0, 4) {
    next if fork // die "fork: $!";
    print "$key ", reach(@target), "\n";
    exit;
}
1 while wait > 0;
"""


@dataclass(frozen=True, slots=True)
class PortHost:
    """A host that takes part in the port tests."""

    name: str
    shell: Shell
    interpreter: str
    """`PERL`, or the command of a Python."""
    port: int
    addresses: Mapping[str, str]
    """The name or address that each other host uses to reach this host, by the name of the connecting host."""
    closed: str = ""
    """If set, the reason why other hosts should not try to connect to this one."""


@dataclass(frozen=True, slots=True)
class PortResults:
    """The results of `connect_all`."""

    reached: dict[tuple[str, str], Reach]
    """The connection result for each (source host, destination host) pair."""
    errors: dict[str, str]
    """The reason why a host could not listen or connect, by host name."""
    taken: frozenset[str]
    """Hosts on which the port is already in use."""
    closed: dict[str, str]
    """The reason why each host with `PortHost.closed` set was not contacted, by host name."""


def connect_all(hosts: Sequence[PortHost]) -> PortResults:
    """Test the connection from every host to every other.

    Blocks for several seconds. All listeners have exited by the time it returns.
    """
    tokens = {each.name: secrets.token_hex(16) for each in hosts if not each.closed}
    reached: dict[tuple[str, str], Reach] = {}
    listeners: list[RunningCommand] = []
    with ThreadPool(WORKERS, "raftcluster-ports") as pool:
        try:
            listening = [each for each in hosts if each.name in tokens]
            answers = list(pool.map(lambda each: _listen(each, tokens[each.name], listeners), listening))
            taken = {each.name for each, answer in zip(listening, answers, strict=True) if answer.startswith("taken")}
            errors = {
                each.name: answer
                for each, answer in zip(listening, answers, strict=True)
                if answer != "listening" and each.name not in taken
            }
            targets = [each for each in listening if each.name not in errors]
            tokens |= dict.fromkeys(taken, "")
            calls = pool.map(lambda each: _connect(each, targets, tokens), hosts)
            for caller, (found, error) in zip(hosts, calls, strict=True):
                if error:
                    errors.setdefault(caller.name, error)
                for other in hosts:
                    if other is not caller:
                        reached[caller.name, other.name] = found.get(other.name, Reach.UNTRIED)
        finally:
            list(pool.map(lambda each: each.close(), listeners))
    return PortResults(reached, errors, frozenset(taken), {each.name: each.closed for each in hosts if each.closed})


def _listen(host: PortHost, token: str, listeners: list[RunningCommand]) -> str:
    """Start a listener on `host`, and return "listening", "taken ..." or an error message."""
    try:
        program = ("-e", _PERL_LISTEN) if host.interpreter == PERL else ("-c", _PYTHON_LISTEN)
        running = host.shell.start([host.interpreter, *program, str(host.port), token])
        listeners.append(running)
        return running.line(START_SECONDS) or f"{host.interpreter} exited immediately"
    except RaftclusterError as error:
        return str(error)


def _connect(caller: PortHost, targets: Sequence[PortHost], tokens: Mapping[str, str]) -> tuple[dict[str, Reach], str]:
    """Connect from `caller` to each target. Return the results by target name, and an error message or ""."""
    others = [each for each in targets if each is not caller and each.addresses.get(caller.name)]
    if not others:
        return {}, ""
    program = ("-e", _PERL_CONNECT) if caller.interpreter == PERL else ("-c", _PYTHON_CONNECT)
    command = [caller.interpreter, *program, str(CONNECT_SECONDS)]
    for each in others:
        command += [each.name, each.addresses[caller.name], str(each.port), tokens[each.name]]
    try:
        result = caller.shell.run(command, "", START_SECONDS)
        found = {name: Reach(reach) for name, reach in map(str.split, result.out.splitlines())}
    except (RaftclusterError, ValueError) as error:
        return {}, str(error)
    return found, "" if found else result.complaint
