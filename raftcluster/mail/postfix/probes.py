"""Probes the SMTP ports and policy services of this host. No mail is sent, and no policy service gets a request."""

import socket
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix.use import Endpoint, to_endpoint
from raftcluster.transport import sockets

GREETING_TIMEOUT: Final = 20.0
"""Timeout in seconds for an SMTP port's answer.

postscreen delays a new client by 6 seconds, and an unreachable name server adds another 10.
"""
CONNECT_TIMEOUT: Final = 5.0
"""Timeout in seconds for connecting to a policy service."""
HELO: Final = "check.raftcluster.invalid"


def address_of(configuration: Configuration, service: MasterService) -> Endpoint:
    """Return an address at which this host reaches one of its own ports."""
    endpoint = to_endpoint(service.name)
    host = endpoint.host
    if not host:
        # A service whose name in master.cf is only a port listens on the addresses in inet_interfaces.
        interfaces = split_list(configuration.value("inet_interfaces").lower())
        host = interfaces[0] if interfaces else "all"
    host = host.strip("[]")
    if host in ("all", "loopback-only", "0.0.0.0", "::"):
        needs_ipv6 = host == "::" or configuration.value("inet_protocols") == "ipv6"
        host = "::1" if needs_ipv6 else "127.0.0.1"
    return Endpoint(host, endpoint.port)


def is_on_this_host(endpoint: Endpoint) -> bool:
    """Return True for an address of this host. Does no DNS lookup."""
    return endpoint.is_loopback or sockets.is_local(endpoint.host)


def greet(endpoint: Endpoint, *, tries_recipient: bool) -> tuple[int, str]:
    """Return the code and the text of an SMTP server's greeting. Raises `OSError`.

    With `tries_recipient`, return the server's reply to a RCPT for another site instead. If the server refuses the
    client before the RCPT, return that refusal.
    """
    import smtplib  # Only `postfix check` greets a server. A node imports this module too.

    with closing(smtplib.SMTP(local_hostname=HELO, timeout=GREETING_TIMEOUT)) as smtp:
        code, text = smtp.connect(*endpoint)
        for command in (f"EHLO {HELO}", "MAIL FROM:<>", f"RCPT TO:<postmaster@{HELO}>"):
            if tries_recipient and code < 400:
                code, text = smtp.docmd(command)
        with suppress(OSError):
            smtp.quit()
    return code, text.decode(errors="replace")


def connect(target: Endpoint | Path) -> None:
    """Open a connection and close it again. Raises `OSError`."""
    if isinstance(target, Endpoint):
        socket.create_connection(target, CONNECT_TIMEOUT).close()
        return
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(CONNECT_TIMEOUT)
        connection.connect(str(target))
