"""A node listens in the address family by which the members reach it."""

from __future__ import annotations

import pytest

from raftcluster.lifecycle.bootstrap import own_addresses
from raftcluster.transport import sockets


@pytest.mark.parametrize(
    ("addresses", "listen", "expected"),
    [
        (["2001:db8::1"], "0.0.0.0", "::"),
        (["2001:db8::1", "192.0.2.1"], "0.0.0.0", "0.0.0.0"),
        ([], "0.0.0.0", "0.0.0.0"),
        (["2001:db8::1"], "192.0.2.1", "192.0.2.1"),
    ],
)
@pytest.mark.parametrize("advertise", [None, "mx1:9777"])
def test_host_without_ipv4_listens_on_the_ipv6_wildcard_address(monkeypatch, addresses, listen, expected, advertise):
    monkeypatch.setattr(sockets, "addresses", {"mx1": addresses}.get)
    chosen, _ = own_addresses("mx1", (listen, 9777), advertise)
    assert chosen == (expected, 9777)
