"""A name server on loopback, for tests and benchmarks.

Use it as `with NameServer() as server: Node.open(..., nameservers=server.address)`.
"""

import socket
import threading
from contextlib import suppress
from typing import Any, Self

import dns.message
import dns.rcode
import dns.rrset

from raftcluster.transport import sockets


class NameServer:
    """Serves the added records over UDP, and over TCP for responses that are too large for UDP."""

    def __init__(self, port: int = 0, host: str = "127.0.0.1") -> None:
        self._records: dict[tuple[str, str], dns.rrset.RRset] = {}
        self._socket, self._listener = _bind(host, port)
        self._tcp_thread = threading.Thread(target=self._serve_tcp, daemon=True)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self.address = sockets.text((host, self._socket.getsockname()[1]))
        self.asked: list[str] = []
        """The names of all questions."""
        self.codes: dict[str, dns.rcode.Rcode | None] = {}
        """The response code for each name suffix. None drops the query."""
        self.absent_ttl = 3600
        self.only_refers = False
        """While it is set, the server names the root's servers instead of an answer, as one without recursion does."""
        self.sends_strays = False
        """While it is set, datagrams that are no reply to the question come before each answer."""
        self.awake = threading.Event()
        """Answers are held back while it is cleared."""
        self.awake.set()

    def add(self, name: str, kind: str, *values: str, ttl: int = 3600) -> None:
        """Set the records of one name and kind, written as in a zone file."""
        self._records[name, kind] = dns.rrset.from_text(f"{name}.", ttl, "IN", kind, *values)

    def spf(self, name: str, terms: str, ttl: int = 3600) -> None:
        """Set the SPF record of a domain."""
        text = f"v=spf1 {terms}"
        self.add(name, "TXT", " ".join(f'"{text[at : at + 255]}"' for at in range(0, len(text), 255)), ttl=ttl)

    def __enter__(self) -> Self:
        self._thread.start()
        self._tcp_thread.start()
        return self

    def __exit__(self, *_: Any) -> None:
        self.awake.set()
        self._socket.sendto(b"", self._socket.getsockname())
        self._thread.join()
        self._socket.close()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._tcp_thread.join()
        self._listener.close()

    def _serve(self) -> None:
        while (received := self._socket.recvfrom(4096))[0]:
            if response := self._response(received[0], 1_232):
                other_id = bytes([response[0] ^ 1]) + response[1:]
                if self.sends_strays:
                    for stray in (b"", other_id, received[0]):
                        self._socket.sendto(stray, received[1])
                self._socket.sendto(response, received[1])

    def _serve_tcp(self) -> None:
        with suppress(OSError):
            while True:
                with self._listener.accept()[0] as connection:
                    response = self._response(connection.recv(4096)[2:], 65_535)
                    connection.sendall(len(response).to_bytes(2) + response)

    def _response(self, message: bytes, longest: int) -> bytes:
        query = dns.message.from_wire(message)
        question, response = query.question[0], dns.message.make_response(query)
        name = question.name.to_text(omit_final_dot=True)
        self.asked.append(name)
        self.awake.wait()
        if codes := [code for end, code in self.codes.copy().items() if name.endswith(end)]:
            if codes[0] is None:
                return b""
            response.set_rcode(codes[0])
        elif self.only_refers:
            response.authority.append(dns.rrset.from_text(".", 3600, "IN", "NS", "a.root.example."))
        elif records := self._records.get((name, question.rdtype.name)):
            response.answer.append(records)
        else:
            response.set_rcode(dns.rcode.NXDOMAIN)
            response.authority.append(dns.rrset.from_text(".", 3600, "IN", "SOA", f". . 1 1 1 1 {self.absent_ttl}"))
        return response.to_wire(max_size=longest, prefer_truncation=True)


def _bind(host: str, port: int) -> tuple[socket.socket, socket.socket]:
    """A socket for UDP and one for TCP, with the same port."""
    family, _, _, _, address = socket.getaddrinfo(host, port, flags=socket.AI_NUMERICHOST)[0]
    while True:
        listener = socket.create_server(address, family=family)
        udp = socket.socket(family, socket.SOCK_DGRAM)
        try:
            udp.bind(listener.getsockname())
            return udp, listener
        except OSError:
            listener.close()
            udp.close()
            if port:
                raise
