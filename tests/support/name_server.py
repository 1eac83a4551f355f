"""A name server on loopback, for tests and benchmarks: `with NameServer() as server: Node.open(..., nameservers=server.address)`."""

from __future__ import annotations

import socket
import threading
from typing import Any, Self

import dns.message
import dns.rcode
import dns.rrset


class NameServer:
    """Answers by UDP from the records that were added."""

    def __init__(self, port: int = 0) -> None:
        self._records: dict[tuple[str, str], dns.rrset.RRset] = {}
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", port))
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self.address = f"127.0.0.1:{self._socket.getsockname()[1]}"
        self.asked: list[str] = []
        """The names of all questions."""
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
        return self

    def __exit__(self, *_: Any) -> None:
        self.awake.set()
        self._socket.sendto(b"", self._socket.getsockname())
        self._thread.join()
        self._socket.close()

    def _serve(self) -> None:
        while (received := self._socket.recvfrom(4096))[0]:
            query = dns.message.from_wire(received[0])
            question, response = query.question[0], dns.message.make_response(query)
            name = question.name.to_text(omit_final_dot=True)
            self.asked.append(name)
            self.awake.wait()
            if records := self._records.get((name, question.rdtype.name)):
                response.answer.append(records)
            else:
                response.set_rcode(dns.rcode.NXDOMAIN)
            self._socket.sendto(response.to_wire(max_size=65_000), received[1])
