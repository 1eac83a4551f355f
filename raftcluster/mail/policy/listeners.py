"""The listening TCP sockets of the policy server."""

import errno
import os
import socket
from contextlib import ExitStack

from raftcluster.transport import sockets


def open_listeners(host: str, port: int, backlog: int) -> list[socket.socket]:
    """Return non-blocking listening sockets on all addresses of `host`. Raises `OSError`."""
    listeners = []
    with ExitStack() as opened:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, *_, address in dict.fromkeys(found):
            try:
                listeners.append(opened.enter_context(sockets.open_listener(family, address, backlog)))
            except OSError as error:
                if error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):  # `localhost` without IPv6
                    raise
            else:
                listeners[-1].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Connections inherit it.
        if not listeners:
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        opened.pop_all()
    return listeners
