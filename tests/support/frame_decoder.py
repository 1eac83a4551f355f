"""Feeds bytes to a frame decoder without a socket."""

from raftcluster.transport.frames import Decoder


def feed(decoder: Decoder, data: bytes) -> None:
    """Copy `data` in, as reads from a socket would."""
    while data:
        room = decoder.room()
        count = min(len(room), len(data))
        room[:count] = data[:count]
        decoder.advance(count)
        data = data[count:]
