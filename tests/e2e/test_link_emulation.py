"""The emulated links have the configured latency, bandwidth and loss.

A busy machine adds time, so only lower bounds are asserted.
"""

import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.chaos.network import Line, Network


@contextmanager
def connection(network: Network, source: int, destination: int) -> Iterator[tuple[socket.socket, socket.socket]]:
    with network.inside(destination):
        listener = socket.create_server((network.address(destination), 0))
    with network.inside(source):
        sender = socket.create_connection(listener.getsockname(), timeout=60)
    with listener, sender, listener.accept()[0] as receiver:
        yield sender, receiver


def transfer(network: Network, source: int, destination: int, size: int) -> None:
    with connection(network, source, destination) as (sender, receiver), ThreadPoolExecutor() as pool:
        pool.submit(sender.sendall, bytes(size))
        assert len(receiver.recv(size, socket.MSG_WAITALL)) == size


def test_connections_still_use_cubic_congestion_control_after_a_link_flap(network: Network) -> None:
    network.plug(1, "down")
    network.plug(1, "up")
    with connection(network, 1, 2) as ends:
        for end in ends:
            assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).startswith(b"cubic")


def test_link_latencies_of_two_hosts_add_up(network: Network) -> None:
    network.set_lines({1: Line(round_trip=0.1), 2: Line(round_trip=0.2)})
    began = time.monotonic()
    with connection(network, 1, 2):
        assert time.monotonic() - began >= 0.3


def test_host_bandwidth_limit_is_shared_by_all_connections(network: Network) -> None:
    network.set_lines({3: Line(mbit=2)})
    began = time.monotonic()
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda other: transfer(network, 3, other, 125_000), (1, 2)))
    assert time.monotonic() - began >= 1
    assert network.sent_bytes(3) > 250_000


def test_lossy_link_drops_packets_and_tcp_retransmits_them(network: Network) -> None:
    network.set_lines({3: Line(loss=0.02)})
    transfer(network, 1, 3, 2_000_000)
    assert network.rules({})["lost"] > 0
