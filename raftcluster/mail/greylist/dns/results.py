"""Types for the questions and results of DNS lookups."""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import Final, Literal, NamedTuple

ClientAddress = IPv4Address | IPv6Address


class DnsQuestion(NamedTuple):
    """The DNS lookups to perform for one check."""

    client: ClientAddress
    sender: str
    """The address whose domain's SPF record is evaluated, or empty to skip SPF."""
    helo: str
    zones: Sequence[str]
    """The zones of the blocklists to query."""


class SpfResult(NamedTuple):
    """The result of evaluating a sender domain's SPF record for a client."""

    result: str = ""
    """The result as defined by RFC 7208: pass, fail, softfail, neutral, none, permerror or temperror.

    Empty if SPF was not looked up.
    """
    named_as: Literal["", "host", "range"] = ""
    """Whether the record lists a passing client as a single `host` or within a `range`.

    Empty if the client does not pass, or if the record might let any client pass, as `+all` does.
    """
    domains: tuple[str, ...] = ()
    """The domains whose records led to the match: the sender's, followed by each `include` or `redirect` target.

    Empty if `named_as` is empty.
    """


class CompiledSpf(NamedTuple):
    """A domain's precomputed SPF results for all clients of one IP version."""

    starts: list[bytes]
    """The packed addresses at which the ranges begin, in order. Each range ends where the next begins."""
    results: list[SpfResult | None]
    """The result for each range, or None if clients in that range need a full SPF evaluation."""
    is_complete: bool
    """False if further DNS answers would allow more terms to be compiled."""

    def result(self, client: bytes) -> SpfResult | None:
        """Return the SPF result for a client's packed address, or None if the client needs a full evaluation."""
        return self.results[bisect_right(self.starts, client) - 1]


@dataclass(slots=True)
class DnsResults:
    """The DNS results for one check, filled in as the answers arrive."""

    spf: SpfResult = SpfResult()  # noqa: RUF009 (immutable)
    listed_by: str = ""
    """The zone of a blocklist that lists the client, with any access key masked. Empty if there is none."""


class Lookup:
    """The lookups for one question, in flight or finished. Only the lookup thread changes it."""

    __slots__ = ("is_done", "on_done", "question", "results")

    def __init__(self, question: DnsQuestion) -> None:
        self.question = question
        self.results = DnsResults(_UNANSWERED if question.sender else SpfResult())
        self.is_done = False
        """Whether `results` is final, so that any thread may use it."""
        self.on_done: Callable[[bool], None] | None = None
        """Set while a check waits. It is called with False if the lookups were canceled."""


_UNANSWERED: Final = SpfResult("temperror")
