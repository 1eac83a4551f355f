"""Reads and writes on many non-blocking sockets, of which any may fail."""

from __future__ import annotations

from socket import MSG_NOSIGNAL, socket


def receive_from_each(sockets: list[socket], most_bytes: int) -> list[bytes | OSError]:
    """Return, for each socket, the bytes received or the error. The bytes are empty at the end of the stream."""
    results: list[bytes | OSError] = []
    for each in sockets:
        try:
            results.append(each.recv(most_bytes))
        except OSError as error:
            results.append(error)
    return results


def send_to_each(sockets: list[socket], messages: list[bytes]) -> list[int | OSError]:
    """Send each message on its socket. Return, for each socket, the number of bytes sent or the error."""
    results: list[int | OSError] = []
    for each, data in zip(sockets, messages, strict=True):
        try:
            results.append(each.send(data, MSG_NOSIGNAL))
        except OSError as error:
            results.append(error)
    return results
