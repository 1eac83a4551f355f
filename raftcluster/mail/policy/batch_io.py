"""Reads and writes on many non-blocking sockets at once.

Python lets other threads run during each system call, and then has to wait for its turn. The extension does so once for
a batch.
"""

from __future__ import annotations

from socket import MSG_NOSIGNAL, socket

from raftcluster.native import kernel


@kernel
def receive_from_each(sockets: list[socket], most_bytes: int) -> list[bytes | OSError]:
    """Return for each socket the bytes that it has, or its error. At the end of its stream the bytes are empty."""
    results: list[bytes | OSError] = []
    for each in sockets:
        try:
            results.append(each.recv(most_bytes))
        except OSError as error:
            results.append(error)
    return results


@kernel
def send_to_each(sockets: list[socket], messages: list[bytes]) -> list[int | OSError]:
    """Return for each socket the number of bytes that it has taken of its message, or the error."""
    results: list[int | OSError] = []
    for each, data in zip(sockets, messages, strict=True):
        try:
            results.append(each.send(data, MSG_NOSIGNAL))
        except OSError as error:
            results.append(error)
    return results
