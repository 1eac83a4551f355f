"""Socket creation and name resolution. This is the only module in the package that imports `socket`."""

import contextlib
import errno
import fcntl
import os
import select
import socket
import sys
import termios
import time
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from pathlib import Path
from struct import Struct
from typing import Any, Final, NamedTuple

from raftcluster.errors import AddressInUse, MissingPrivilege
from raftcluster.internal import limits
from raftcluster.internal.system import forks
from raftcluster.internal.system.file_status import is_socket
from raftcluster.transport.ports import Address

# `import raftcluster` itself must work everywhere, because pytest loads our plugin wherever the package is installed.
if sys.platform != "linux":
    raise ImportError(f"raftcluster runs only on Linux, and this system is {sys.platform}")

Socket = socket.socket
Resolve = Callable[[str], list[str]]
"""A function that returns the IP addresses of a host, if any, in place of the system's resolver."""

BACKLOG: Final = 128
NO_SIGNAL: Final = int(socket.MSG_NOSIGNAL)
"""Send flag that suppresses SIGPIPE when the peer is gone."""
_LISTENING: Final = "0A"
_GLOBAL_SCOPE: Final = "00"
_HOSTS_FILE: Final = Path("/etc/hosts")
_ROUND_TRIPS: Final = Struct("=68xI76xI")
"""Extracts `tcpi_rtt` and `tcpi_min_rtt`, in microseconds, from Linux's `struct tcp_info`."""
_WINDOW_PROBES: Final = Struct("=4xB19xI")
"""Extracts `tcpi_backoff` and `tcpi_unacked` from `struct tcp_info`."""
_NOT_MEASURED: Final = 2**32 - 1


def _keepalive(idle: int, interval: int, count: int) -> tuple[tuple[int, int, int], ...]:
    """Return TCP keepalive options that declare a peer lost after `idle` + `interval` * `count` silent seconds."""
    return (
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle),
        (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, count),
    )


_MEMBER_OPTIONS: Final = (
    *_keepalive(2, 1, 3),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(limits.LINK_IDLE_SECONDS * 1000)),
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
)
_EXTERNAL_OPTIONS: Final = _keepalive(20, 5, 4)
"""Socket options for connections to servers outside the cluster.

They set no timeout for unacknowledged data, so a server may stop reading for a while.
"""


def listen(address: Address, option: str = "--listen") -> Socket:
    """Return a non-blocking socket that listens on `address`.

    Port 0 picks a free port. Raises `AddressInUse` or `MissingPrivilege`. `option` is the command-line flag to mention
    in the error's remedy.
    """
    where = text(address)
    try:
        family, _, _, resolved = _resolve(address, socket.AI_PASSIVE)[0]
    except OSError as error:
        raise _unusable_address(where, str(error), option) from error
    try:
        return open_listener(family, resolved, BACKLOG)
    except OSError as error:
        raise _cannot_listen(error, where, option) from error


def open_listener(family: int, resolved: Any, backlog: int) -> Socket:
    """Return a non-blocking TCP socket that listens on an address from `getaddrinfo`. Raises `OSError`.

    All listeners are opened here, so that they agree on the wildcards: `0.0.0.0` is every IPv4 address, and `::` is
    every address of the families that the kernel has, whatever `net.ipv6.bindv6only` says.
    """
    if resolved[0] == "::" and not socket.has_dualstack_ipv6():
        family, resolved = socket.AF_INET, ("0.0.0.0", resolved[1])
    listener = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    forks.release(listener.fileno())
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.setblocking(False)
        listener.bind(resolved)
        listener.listen(backlog)
    except OSError:
        listener.close()
        raise
    return listener


def reserve(host: str) -> Socket:
    """Return a socket that reserves a free port on the IPv4 address `host`.

    While it is open, the kernel does not assign that port to another socket, but `listen` can still bind to it.
    """
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind((host, 0))
    return holder


def peer_credentials(sock: Socket) -> tuple[int, int, int]:
    """Return the pid, uid and gid of the process that has connected to a Unix socket (SO_PEERCRED, unix(7))."""
    credentials = Struct("3i")
    pid, uid, gid = credentials.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, credentials.size))
    return int(pid), int(uid), int(gid)


def accept(listener: Socket) -> tuple[Socket, Address] | None:
    """Accept a connection, or return None if none is waiting. Raises `OSError` when out of file descriptors."""
    try:
        sock, address = listener.accept()
    except BlockingIOError, InterruptedError, ConnectionAbortedError:
        return None
    forks.release(sock.fileno())
    try:
        _set_options(sock, _MEMBER_OPTIONS)
    except OSError:  # The peer has closed it already.
        sock.close()
        return None
    return sock, (str(address[0]), int(address[1]))


def dial(
    address: Address,
    deadline: float,
    on_socket: Callable[[Socket], None],
    origin: str = "",
    resolve: Resolve | None = None,
) -> Socket:
    """Connect to a member, and return the socket. Raises `OSError` on failure.

    The name is resolved on each call, and each of its addresses gets a share of the time until `deadline`, a monotonic
    time. `on_socket` receives each socket before it connects, so that another thread can `abort` it.

    `origin` is the host that this node listens on or advertises. It is used as the source address, since firewalls know
    the node by that address. If connecting from that address fails, the kernel chooses the source address.
    """
    return _connect(address, socket.SOCK_STREAM, deadline, on_socket, _MEMBER_OPTIONS, origin, resolve)


def dial_external(address: Address, datagrams: bool, deadline: float, on_socket: Callable[[Socket], None]) -> Socket:
    """Connect to a server outside the cluster like `dial`, over UDP if `datagrams` is True and TCP otherwise."""
    if datagrams:
        return _connect(address, socket.SOCK_DGRAM, deadline, on_socket, ())
    return _connect(address, socket.SOCK_STREAM, deadline, on_socket, _EXTERNAL_OPTIONS)


def _connect(
    address: Address,
    kind: int,
    deadline: float,
    on_socket: Callable[[Socket], None],
    options: Iterable[tuple[int, int, int]],
    origin: str = "",
    resolve: Resolve | None = None,
) -> Socket:
    name, port = address
    targets = [] if resolve else _resolve(address, type=kind)
    for host in resolve(name) if resolve else ():
        with contextlib.suppress(socket.gaierror):  # The interface of a remembered link-local address may be gone.
            targets += _resolve((host, port), type=kind)
    attempts = [(*each, local) for each in targets for local in origins(origin, each[3][0], resolve)]
    for left, (family, _, protocol, resolved, local) in zip(range(len(attempts), 0, -1), attempts, strict=True):
        sock = None
        try:
            sock = socket.socket(family, kind, protocol)  # This fails for an IPv6 address on a kernel without IPv6.
            forks.release(sock.fileno())
            on_socket(sock)
            sock.settimeout(max(0.001, (deadline - time.monotonic()) / left))
            if local:
                # This leaves the choice of the source port to `connect`, as for an unbound socket.
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_BIND_ADDRESS_NO_PORT, 1)
                sock.bind((local, 0))
            sock.connect(resolved)
            _set_options(sock, options)
        except OSError:
            if sock is not None:
                sock.close()
            if left == 1:
                raise
        else:
            return sock
    raise OSError(errno.EADDRNOTAVAIL, f"cannot look up {name}")


def origins(host: str, target: str, resolve: Resolve | None = None) -> list[str]:
    """Return the local addresses to try for a connection from `host` to the IP address `target`.

    The address "" leaves the choice to the kernel.
    """
    remote = ip_address(target)
    if not host:
        return [""]
    for each in sorted((resolve or addresses)(host)):
        local = ip_address(each)
        if local.version == remote.version and local.is_loopback == remote.is_loopback and not local.is_unspecified:
            return [""] if each == source(target) else [each, ""]
    return [""]


def sources(origin: str, host: str, resolve: Resolve | None = None) -> str:
    """Describe the source addresses that `dial` uses for `host`, for an error's remedy. Return "" if there are none."""
    found = (each or source(far) for far in (resolve or addresses)(host) for each in origins(origin, far, resolve))
    return " or ".join(dict.fromkeys(filter(None, found)))


def listeners(port: int) -> int:
    """Return the number of TCP sockets listening on `port` in this thread's network namespace (proc_net(5))."""
    rows: list[list[str]] = []
    for name in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):  # A kernel without IPv6 lacks the second file.
            rows += map(str.split, Path("/proc/thread-self/net", name).read_text(encoding="utf-8").splitlines())
    return sum(row[1].endswith(f":{port:04X}") and row[3] == _LISTENING for row in rows)


def has_only_ipv6() -> bool:
    """Return True if this thread's network namespace has a global IPv6 address, and no IPv4 route (proc_net(5))."""
    try:
        routes = Path("/proc/thread-self/net/route").read_text(encoding="utf-8").splitlines()[1:]
        own = Path("/proc/thread-self/net/if_inet6").read_text(encoding="utf-8").splitlines()
    except OSError:  # A kernel without IPv6 lacks the second file.
        return False
    return not routes and any(row.split()[3] == _GLOBAL_SCOPE for row in own)


def abort(sock: Socket) -> None:
    """Make any thread that is blocked on `sock` fail immediately. That thread closes the socket."""
    with contextlib.suppress(OSError):  # The socket may not be connected yet, or may already be closed.
        # `SSLSocket.shutdown` would remove the TLS state that the other thread is using.
        Socket.shutdown(sock, socket.SHUT_RDWR)


def finish_sending(sock: Socket) -> None:
    """Shut down the sending side of a connection."""
    with contextlib.suppress(OSError):  # The connection may be closed already.
        sock.shutdown(socket.SHUT_WR)


def unacknowledged(sock: Socket) -> int:
    """Return how many bytes written to a TCP socket the peer's host has not acknowledged (SIOCOUTQ, tcp(7))."""
    return int.from_bytes(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)), sys.byteorder)


def is_peer_full(sock: Socket) -> bool:
    """Return True if the peer's receive buffer has been full for a while, because its application is not reading.

    The kernel then backs off although no packet is in flight: it is sending zero-window probes (RFC 9293, 3.8.6.1).
    """
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _WINDOW_PROBES.size)
    backoffs, packets_in_flight = _WINDOW_PROBES.unpack(info)
    return bool(backoffs and not packets_in_flight)


def has_ended(sock: Socket, seconds: float) -> bool:
    """Wait up to `seconds` for the connection to fail or be aborted, and return True if it does."""
    poll = select.poll()
    poll.register(sock, select.POLLHUP | select.POLLERR)
    return bool(poll.poll(seconds * 1000))


class RoundTrips(NamedTuple):
    """A connection's round-trip times in seconds, as measured by the kernel."""

    least: float
    """Minimum RTT over the window `net.ipv4.tcp_min_rtt_wlen`, which is five minutes by default."""
    smoothed: float
    """Moving average of roughly the last eight round trips."""


def round_trips(sock: Socket) -> RoundTrips | None:
    """Return the connection's round-trip times, or None if the kernel does not report them."""
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _ROUND_TRIPS.size)
    except OSError:
        return None
    if len(info) < _ROUND_TRIPS.size:
        return None
    smoothed, least = _ROUND_TRIPS.unpack(info)
    return None if least in (0, _NOT_MEASURED) else RoundTrips(least / 1e6, smoothed / 1e6)


def bound(listener: Socket) -> Address:
    """Return the local address of a socket."""
    address = listener.getsockname()
    return str(address[0]), int(address[1])


def peer_address(sock: Socket) -> str:
    """Return the peer's address as a string, or "?" if the connection is closed."""
    try:
        address = sock.getpeername()
    except OSError:
        return "?"
    return text((str(address[0]), int(address[1])))


def text(address: Address) -> str:
    """Return the address as `host:port`, with brackets around an IPv6 address."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def addresses(host: str) -> list[str]:
    """Return the IP addresses of a host, or an empty list if its name cannot be resolved. Blocks on DNS."""
    try:
        found = _resolve((host, 1))
    except OSError:
        return []
    return sorted({str(resolved[0]) for _, _, _, resolved in found})


def look_up(host: str) -> list[str]:
    """Return the IP addresses of a host in the order in which to dial them. Blocks on DNS, and raises `OSError`."""
    # `getnameinfo` keeps the interface of a link-local address.
    return [socket.getnameinfo(resolved, socket.NI_NUMERICHOST)[0] for _, _, _, resolved in _resolve((host, 1))]


def is_denial(error: BaseException | None) -> bool:
    """Return True if the resolver says that there is no such address.

    This is a hint and no proof: with `hosts: files dns myhostname`, a failed name server gives the same code.
    """
    denials = (socket.EAI_NONAME, socket.EAI_NODATA, socket.EAI_ADDRFAMILY)
    return isinstance(error, OSError) and error.errno in denials


def is_in_hosts_file(host: str) -> bool:
    """Return True if /etc/hosts lists `host`, so that its lookup needs no name server."""
    try:
        lines = _HOSTS_FILE.read_text(encoding="utf-8", errors="replace").lower().splitlines()
    except OSError:
        return False
    return any(host.lower() in line.partition("#")[0].split()[1:] for line in lines)


def name_of(address: str) -> str:
    """Return the host name of an address if that name resolves back to the same host, and "" otherwise.

    Blocks on DNS.
    """
    try:
        name = socket.getnameinfo((address, 0), socket.NI_NAMEREQD)[0].lower().removesuffix(".")
    except OSError, ValueError:
        return ""
    found = addresses(name)
    # A host often resolves its own name to a loopback address.
    is_own = any(ip_address(each).is_loopback for each in found) and is_local(address)
    return name if address in found or is_own else ""


def is_local(address: str) -> bool:
    """Return True if `address` belongs to this host. No packet is sent."""
    try:
        parsed = ip_address(address)
    except ValueError:
        return False
    if parsed.is_loopback or source(address) == address:
        return True
    if parsed.version != 4 or parsed.is_multicast or parsed.is_unspecified:
        return False
    # For a secondary IPv4 address in a subnet, `source` returns the primary one. Binding alone proves nothing, because
    # `ip_nonlocal_bind` allows it for any address.
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.bind((address, 0))
            sock.connect((address, 9))
    except OSError:
        return False
    return True


def source(address: str) -> str:
    """Return the source address for packets to `address`, or "" if there is no route. No packet is sent."""
    try:
        family, _, _, where = _resolve((address, 9))[0]
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect(where)
            return str(sock.getsockname()[0])
    except OSError:
        return ""


def _resolve(address: Address, flags: int = 0, type: int = socket.SOCK_STREAM) -> list[tuple[int, int, int, Any]]:
    if not 0 <= address[1] <= 0xFFFF:  # `getaddrinfo` would take it modulo 65536.
        raise OSError(errno.EINVAL, f"{text(address)} is not a valid address")
    try:
        found = socket.getaddrinfo(address[0] or None, address[1], type=type, flags=flags)
    except ValueError as error:  # The name cannot be encoded.
        raise OSError(errno.EINVAL, f"{text(address)} is not a valid address") from error
    return [(family, kind, protocol, resolved) for family, kind, protocol, _, resolved in found]


def _set_options(sock: Socket, options: Iterable[tuple[int, int, int]]) -> None:
    for level, option, value in options:
        sock.setsockopt(level, option, value)


def _cannot_listen(error: OSError, where: str, option: str) -> AddressInUse | MissingPrivilege:
    if error.errno in (errno.EACCES, errno.EPERM):
        return MissingPrivilege(
            f"not permitted to listen at {where}",
            subject=where,
            remedy="use a port above 1023, or grant CAP_NET_BIND_SERVICE",
        )
    if error.errno == errno.EADDRINUSE:
        return AddressInUse(
            f"{where} is in use by another process",
            subject=where,
            remedy="stop it (`ss -ltnp` shows it), or use another port",
        )
    return _unusable_address(where, error.strerror, option)


def _unusable_address(where: str, reason: str | None, option: str) -> AddressInUse:
    return AddressInUse(
        f"cannot listen at {where}: {reason}",
        subject=where,
        remedy=f"specify an address of this host, or 0.0.0.0, with {option}",
    )


def send_datagram(path: str, data: bytes) -> None:
    """Send one datagram to a Unix socket. Raises `OSError`."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.settimeout(limits.NOTIFY_SECONDS)
        sender.sendto(data, path)


def unix_pair() -> list[int]:
    """Return the descriptors of two connected Unix sockets."""
    return [each.detach() for each in socket.socketpair()]


def send_sockets(channel: Socket, message: bytes, sent: Iterable[Socket]) -> None:
    """Send a short message with copies of sockets to another process. Raises `OSError`."""
    socket.send_fds(channel, [message], [each.fileno() for each in sent])


def receive_sockets(channel: Socket) -> tuple[bytes, list[Socket]]:
    """Return the message and the sockets of `send_sockets`. Raises `OSError`."""
    message, descriptors, _, _ = socket.recv_fds(channel, limits.MIB, maxfds=253)  # Linux sends no more than that.
    return message, [Socket(fileno=each) for each in descriptors]


def bind_unix(path: str) -> Socket:
    """Return a non-blocking Unix socket that is bound to `path` but not yet listening. Raises `OSError`."""
    listener = socket.socket(socket.AF_UNIX)
    forks.release(listener.fileno())
    try:
        listener.setblocking(False)
        listener.bind(path)
    except OSError:
        listener.close()
        raise
    return listener


def is_listened_at(path: str) -> bool:
    """Return True if a process is listening on this Unix socket. Raises `OSError` if that cannot be determined."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except BlockingIOError:  # Its backlog is full.
            pass
        except FileNotFoundError, ConnectionRefusedError:
            return False
    return True


def remove_dead_socket(path: str) -> None:
    """Remove a stale socket file left by a dead process.

    Raises `OSError` (EADDRINUSE) if a process is listening on it.
    """
    if is_listened_at(path):
        raise OSError(errno.EADDRINUSE, "another process answers there")
    if is_socket(Path(path)):
        os.unlink(path)
