"""A frame-level client of a node's Unix sockets."""

import socket
import struct
from typing import Any

from raftcluster import codec
from raftcluster.calls import protocol


class RawClient:
    """A client that sends any data, after a "hello" with `minor` unless that is None."""

    def __init__(self, path: str, minor: int | None = protocol.MINOR) -> None:
        self._minor = minor
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(60)
        self.socket.connect(path)
        self.reader = protocol.FrameReader()
        self.messages: list[Any] = []

    def send(self, *messages: Any) -> None:
        self._say_hello()
        body = codec.pack(list(messages))
        self.socket.sendall(struct.pack(">I", len(body)) + body)

    def _say_hello(self) -> None:
        minor, self._minor = self._minor, None
        if minor is not None:
            self.send([1, protocol.HELLO, minor, None])

    def receive(self) -> Any:
        """The next message; None if the node has disconnected."""
        while not self.messages:
            data = self.socket.recv(65_536)
            if not data:
                return None
            self.reader.feed(data)
            while (found := self.reader.next()) is not None:
                self.messages += found
        return self.messages.pop(0)

    def is_hung_up(self) -> bool:
        try:
            while self.receive() is not None:
                pass
        except ConnectionError:
            pass
        return True

    def __enter__(self) -> RawClient:
        assert self.receive()[0] == 0
        self._say_hello()
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()
