"""A node listens in the address family by which the members reach it."""

import pytest

from raftcluster.lifecycle.bootstrap import own_addresses
from raftcluster.transport import sockets


@pytest.mark.parametrize(
    ("addresses", "has_only_ipv6", "listen", "expected"),
    [
        (["2001:db8::1"], False, "0.0.0.0", "::"),
        (["2001:db8::1", "192.0.2.1"], False, "0.0.0.0", "0.0.0.0"),
        ([], False, "0.0.0.0", "0.0.0.0"),
        (["2001:db8::1"], False, "192.0.2.1", "192.0.2.1"),
        (["127.0.1.1"], False, "0.0.0.0", "0.0.0.0"),
        (["127.0.0.1", "::1"], False, "0.0.0.0", "0.0.0.0"),
        (["::1"], False, "0.0.0.0", "::"),
        (["127.0.1.1"], True, "0.0.0.0", "::"),
        (["127.0.1.1", "2001:db8::1"], True, "0.0.0.0", "::"),
        ([], True, "0.0.0.0", "::"),
        (["127.0.1.1"], True, "127.0.0.1", "127.0.0.1"),
    ],
)
@pytest.mark.parametrize("advertise", [None, "mx1:9777"])
def test_host_without_ipv4_listens_on_the_ipv6_wildcard_address(
    monkeypatch, addresses, has_only_ipv6, listen, expected, advertise
):
    monkeypatch.setattr(sockets, "addresses", {"mx1": addresses}.get)
    monkeypatch.setattr(sockets, "has_only_ipv6", lambda: has_only_ipv6)
    chosen, _ = own_addresses("mx1", (listen, 9777), advertise)
    assert chosen == (expected, 9777)
