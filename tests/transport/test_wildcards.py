"""All listeners mean the same by "all addresses"."""

import socket
from contextlib import closing

import pytest

from raftcluster.internal.arguments import to_address
from raftcluster.mail.policy.listeners import open_listeners
from raftcluster.mail.policy.server import parse_listen
from raftcluster.transport import sockets
from tests.support.manifests import image_variables

LOOPBACKS = {"127.0.0.1", "::1"} if sockets.source("::1") else {"127.0.0.1"}


def open_policy(address):
    (listener,) = open_listeners(*parse_listen(f"inet:{address}"), backlog=4)
    return listener


def open_other(address):
    return sockets.listen(to_address(address, "web"))


def answering(listener):
    """Return the loopback addresses at which the port of a listener is open, and close it."""
    found = set()
    with closing(listener):
        for host in LOOPBACKS:
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as client:
                if client.connect_ex((host, sockets.bound(listener)[1])) == 0:
                    found.add(host)
    return found


@pytest.mark.parametrize("open_listener", [open_policy, open_other])
@pytest.mark.parametrize(("host", "expected"), [("[::]", LOOPBACKS), ("*", LOOPBACKS), ("0.0.0.0", {"127.0.0.1"})])
def test_wildcard_opens_the_same_families_for_each_listener(open_listener, host, expected):
    assert answering(open_listener(f"{host}:0")) == expected


@pytest.mark.parametrize("open_listener", [open_policy, open_other])
def test_wildcard_of_both_families_works_on_a_kernel_without_ipv6(open_listener, monkeypatch):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    assert answering(open_listener("[::]:0")) == {"127.0.0.1"}


def test_image_listens_on_both_families():
    variables = image_variables()
    assert parse_listen(variables["RAFTCLUSTER_POLICY"])[0] == "::"
    assert to_address(variables["RAFTCLUSTER_WEB"], "web")[0] == "::"
