"""Dialling a name that has several addresses, and finding the name of an address."""

import errno
import os
import socket
import time
from typing import Any

import pytest

from raftcluster.transport import sockets
from tests.support.helpers import NEVER_SECONDS


def test_dial_skips_an_unsupported_address_family(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: a host without IPv6 never reached a peer whose first address was an IPv6 address."""
    made, resolved = socket.socket, socket.getaddrinfo

    def without_ipv6(family: int = -1, *rest: Any, **named: Any) -> socket.socket:
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
        return made(family, *rest, **named)

    def both(host: str, port: int, *rest: Any, **named: Any) -> list[Any]:
        six = (socket.AF_INET6, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("::1", port, 0, 0))
        return [six, *resolved("127.0.0.1", port, *rest, **named)]

    with socket.create_server(("127.0.0.1", 0)) as listener:
        monkeypatch.setattr(socket, "socket", without_ipv6)
        monkeypatch.setattr(socket, "getaddrinfo", both)
        address = ("mx2.example.org", int(listener.getsockname()[1]))
        with sockets.dial(address, time.monotonic() + 10, lambda sock: None) as dialled:
            assert dialled.getpeername() == listener.getsockname()


@pytest.mark.parametrize(
    ("forward", "is_local", "name"),
    [
        ("192.0.2.1", False, "mx1.test"),
        ("127.0.1.1", True, "mx1.test"),
        ("127.0.1.1", False, ""),
        ("192.0.2.9", True, ""),
    ],
)
def test_name_of_an_address_must_lead_back_to_the_same_host(
    monkeypatch: pytest.MonkeyPatch, forward: str, is_local: bool, name: str
) -> None:
    monkeypatch.setattr(socket, "getnameinfo", lambda address, flags: ("mx1.test", "0"))
    monkeypatch.setattr(sockets, "addresses", lambda host: [forward])
    monkeypatch.setattr(sockets, "is_local", lambda address: is_local)
    assert sockets.name_of("192.0.2.1") == name


def test_dial_skips_a_link_local_address_whose_interface_is_gone() -> None:
    stale = "fe80::1%gone0"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = ("mx2.test", int(listener.getsockname()[1]))
        deadline = time.monotonic() + NEVER_SECONDS
        with sockets.dial(address, deadline, lambda sock: None, resolve=lambda host: [stale, "127.0.0.1"]) as dialled:
            assert dialled.getpeername() == listener.getsockname()
        with pytest.raises(OSError, match=r"cannot look up mx2\.test"):
            sockets.dial(address, deadline, lambda sock: None, resolve=lambda host: [stale])
