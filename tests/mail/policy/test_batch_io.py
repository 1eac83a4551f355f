"""The policy server's reads and writes have the results and errors of the methods of `socket`."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from raftcluster.mail.policy.batch_io import receive_from_each, send_to_each

Pairs = tuple[list[socket.socket], list[socket.socket]]


@pytest.fixture
def pairs() -> Iterator[Pairs]:
    """Four sockets and their peers. They are blocking, because a call that holds the GIL must not depend on that."""
    with ExitStack() as stack:
        made = [[stack.enter_context(each) for each in socket.socketpair()] for _ in range(4)]
        yield [ours for ours, _ in made], [peer for _, peer in made]


def test_each_read_has_its_own_data_or_error(pairs: Pairs) -> None:
    ours, peers = pairs
    peers[0].sendall(b"a\0b\xffcdef")
    peers[1].sendall(b"x")
    peers[3].close()
    first, second, empty, ended = receive_from_each(ours, 6)
    assert (first, second, type(empty), ended) == (b"a\0b\xffcd", b"x", BlockingIOError, b"")
    assert receive_from_each(ours[:1], 6) == [b"ef"]


def test_each_write_has_its_own_count_or_error(pairs: Pairs) -> None:
    ours, peers = pairs
    peers[2].close()
    ours[3].close()
    large = bytes(16_000_000)
    whole, partial, broken, closed = send_to_each(ours, [b"a\0b", large, b"c", b"d"])
    assert (whole, peers[0].recv(9), type(broken), type(closed)) == (3, b"a\0b", BrokenPipeError, OSError)
    assert 0 < partial < len(large)
    assert [type(each) for each in send_to_each(ours[1:2], [large])] == [BlockingIOError]
