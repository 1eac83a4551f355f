"""Greets the SMTP ports and the policy services of this host. No mail is sent, and no policy service gets a request."""

from __future__ import annotations

import smtplib
import socket
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix.use import Endpoint, to_endpoint
from raftcluster.transport import sockets

GREETING_SECONDS: Final = 20.0
"""postscreen lets a new client wait for 6 seconds, and a name server that is down costs 10 more."""
CONNECT_SECONDS: Final = 5.0
HELO: Final = "check.raftcluster.invalid"


def address_of(configuration: Configuration, service: MasterService) -> Endpoint:
    """Return an address at which this host reaches one of its own ports."""
    endpoint = to_endpoint(service.name)
    hosts = [endpoint.host] if endpoint.host else split_list(configuration.value("inet_interfaces").lower())
    host = hosts[0].strip("[]") if hosts else "all"
    if host in ("all", "loopback-only", "0.0.0.0", "::"):
        host = "::1" if host == "::" or configuration.value("inet_protocols") == "ipv6" else "127.0.0.1"
    return Endpoint(host, endpoint.port)


def is_on_this_host(endpoint: Endpoint) -> bool:
    """Return True for an address of this host. No name is looked up."""
    return endpoint.is_loopback or sockets.is_local(endpoint.host)


def greet(endpoint: Endpoint, *, tries_recipient: bool) -> tuple[int, str]:
    """Return the greeting of an SMTP server, or its answer to a recipient at another site. Raises `OSError`."""
    with closing(smtplib.SMTP(local_hostname=HELO, timeout=GREETING_SECONDS)) as smtp:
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
        socket.create_connection(target, CONNECT_SECONDS).close()
        return
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(CONNECT_SECONDS)
        connection.connect(str(target))
