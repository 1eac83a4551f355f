"""The name server of the compared weeks, which has SPF records and a block list, and is slow for some senders."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import dns.message
import dns.rcode

from raftcluster.mail.greylist.dns.service import Lookups
from tests.mail.weeks.desk_site import SPF_TERMS
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.name_server import NameServer

BLOCK_LIST = "bl.example"
EMPTY_BLOCK_LIST = "empty.example"
LISTED_HOST = 66
"""`BLOCK_LIST` has each IPv4 address that ends with this number."""
SLOW_NETWORK = "198.18.250."
"""No answer about a client in this network arrives before its check has ended."""
TERMS = {
    **SPF_TERMS,
    "pass": "ip4:198.18.0.0/16 ip6:2001:db8::/32 -all",
    "provider": "include:_spf.google.com -all",
    "hosts": " ".join(f"ip4:198.18.{network}.7" for network in range(0, 120, 5)) + " ~all",
    "macro": "exists:%{i}.exists.example -all",
    "slow": SPF_TERMS["pass"],
    "slow-fail": SPF_TERMS["fail"],
}
"""The domain `NAME.spf-KIND.example` has these terms."""
FAILING = ("temperror", "silent")
"""The name server fails for these kinds. For `silent` it does so only after the check, which has heard nothing."""
LATE = ("slow", "slow-fail", "silent")
"""Only clients in `SLOW_NETWORK` send from domains of these kinds."""
_BRIEF_TTL = 1
"""An answer with this lifetime has left the node's cache by the next step of the week."""
_SLOW_ENTRIES = "." + ".".join(reversed(SLOW_NETWORK.split(".")[:3])) + f".{BLOCK_LIST}"


class Zones(NameServer):
    """Makes each record when it is first asked for. Only one may exist in a process, because it wraps `Lookups.ask`."""

    def __init__(self) -> None:
        super().__init__()
        self.absent_ttl = _BRIEF_TTL
        self.spf("_spf.google.com", TERMS["pass"])
        for zone in (BLOCK_LIST, EMPTY_BLOCK_LIST):  # Without this test entry, a list raises an alarm at some moment.
            self.add(f"2.0.0.127.{zone}", "A", "127.0.0.2")
        self.codes.update({f".spf-{kind}.example": dns.rcode.SERVFAIL for kind in FAILING})
        self._lock = threading.Lock()
        self._responses: dict[bytes, tuple[bool, bytes]] = {}
        """For each question without its id: whether the response is late, and that response without its id."""
        self._held: list[tuple[bytes, Any]] | None = None
        """The late responses with their destinations, or None while they are not held back."""
        self._waiting: set[Lookups] = set()
        ask = Lookups.ask

        def ask_briefly(lookups: Lookups, question: Any, deadline: float, *callbacks: Any, **named: Any) -> None:
            if self._held is not None and str(question.client).startswith(SLOW_NETWORK):
                self._waiting.add(lookups)
                deadline = 0.0  # To wait longer would change nothing, since the answer is held back.
            ask(lookups, question, deadline, *callbacks, **named)

        Lookups.ask = ask_briefly

    @contextmanager
    def holding_back(self) -> Iterator[None]:
        """Hold the late responses back until the block ends, and then wait until the nodes have used them."""
        self._held = []
        try:
            yield
        finally:
            with self._lock:
                held = self._held
                self._held = None
            for response, destination in held:
                self._socket.sendto(response, destination)
            while self._waiting:
                _await_idle(self._waiting.pop())

    def _serve(self) -> None:
        while (received := self._socket.recvfrom(4096))[0]:
            message, asker = received
            if message[2:] not in self._responses:
                self._responses[message[2:]] = self._prepare(message)
            is_late, response = self._responses[message[2:]]
            with self._lock:
                if is_late and self._held is not None:
                    self._held.append((message[:2] + response, asker))
                else:
                    self._socket.sendto(message[:2] + response, asker)

    def _prepare(self, message: bytes) -> tuple[bool, bytes]:
        name = dns.message.from_wire(message).question[0].name.to_text(omit_final_dot=True)
        kind = name.lower().rpartition(".spf-")[2].removesuffix(".example")
        is_late = kind in LATE or name.endswith(_SLOW_ENTRIES)
        ttl = _BRIEF_TTL if is_late else 3_600
        if kind in TERMS:
            self.spf(name, TERMS[kind], ttl)
        elif name.endswith(".exists.example") or (name.endswith(BLOCK_LIST) and name.startswith(f"{LISTED_HOST}.")):
            self.add(name, "A", "127.0.0.2", ttl=ttl)
        return is_late, self._response(message, 1_232)[2:]


def _await_idle(lookups: Lookups) -> None:
    eventually(lambda: not lookups._work, what="the end of the look-ups")
    for _ in range(2):  # A late answer submits its command in the turn after its own.
        turned = threading.Event()
        lookups.call_soon(turned.set)
        assert turned.wait(PATIENCE_SECONDS)
