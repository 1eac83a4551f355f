"""Invariants of held messages.

A release is handed out to one claimer at a time, a delivered message is not handed out again, and each message is known
for as long as it lives.

The checker reads the committed commands and their results in order, and keeps its own model. Who may have a claim,
and what its claimer believes in true time, follows the rules of a lease: see `leases`. Stamps are milliseconds of
cluster time.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from raftcluster.codec import Value
from tests.simulation.services.leases import LeaseChecker, Place

CLAIMED: Final = [1, "quarantine-claimed"]
DELIVERED: Final = [1, "quarantine-delivered"]
UNKNOWN: Final = [1, "quarantine-unknown"]
NO_RECIPIENT: Final = [1, "quarantine-recipient"]
LOST: Final = [1, "quarantine-claim-lost"]


@dataclass
class _Recipient:
    state: str = "held"
    token: int = 0
    """The token of the latest claim."""
    until: int = 0
    by: int = 0
    """The claim under which it was delivered."""
    deliveries: int = 0


@dataclass
class _Message:
    expires: int
    recipients: list[_Recipient]
    captured: list[Value] = field(default_factory=list)
    """The result of the capture."""


class QuarantineChecker:
    """Checks quarantine results. `claims` is a separate lease checker, for the claims."""

    def __init__(self, violate: Callable[[str, str], None], claims: LeaseChecker) -> None:
        self._violate, self.claims = violate, claims
        self._messages: dict[bytes, _Message] = {}
        self.delivered = 0
        """The number of recipients with a delivery."""

    def on_commit(self, command: Value, result: list[Any], stamp: int, place: Place) -> None:
        """Check the `result` of a `command` that was committed at `stamp`."""
        match command:
            case ["capture", message_id, envelope, _, _, _, _, lifetime, *_]:
                self._capture(message_id, len(envelope[-1]), lifetime, result, stamp)
            case ["claim", message_id, number, _, _, _, term]:
                self._claim(message_id, number, term, result, stamp, place)
            case ["finish", message_id, number, token, delivered, *_]:
                self._finish(message_id, number, token, delivered, result, stamp, place)
            case ["discard", message_id, *_]:
                self._discard(message_id, result, stamp)

    def _unexpired(self, message_id: bytes, stamp: int) -> _Message | None:
        message = self._messages.get(message_id)
        return message if message is not None and stamp < message.expires else None

    def _expect_result(self, expected: Any, result: list[Any], what: str) -> bool:
        """Report a violation unless the result is as expected. Return whether the command succeeded."""
        returned = result[:2] if result[0] == 1 else result
        if returned != expected:
            self._violate("quarantine", f"{what} is told {result}, not {expected}")
        return bool(result[0] == 0)

    def _capture(self, message_id: bytes, recipients: int, lifetime: int, result: list[Any], stamp: int) -> None:
        known = self._unexpired(message_id, stamp)
        expected = [stamp, stamp + lifetime] if known is None else known.captured
        if known is None and message_id in self._messages and result[0] == 1:
            return  # The id of an expired message cannot be reused until it is swept.
        if (
            self._expect_result([0, expected], result, f"the capture of {message_id.hex()} at {stamp}")
            and known is None
        ):
            self._messages[message_id] = _Message(
                stamp + lifetime, [_Recipient() for _ in range(recipients)], [stamp, stamp + lifetime]
            )

    def _find_recipient(
        self, message_id: bytes, number: int, result: list[Any], stamp: int, what: str
    ) -> _Recipient | None:
        message = self._unexpired(message_id, stamp)
        if message is None:
            self._expect_result(UNKNOWN, result, what)
        elif not 0 < number <= len(message.recipients):
            self._expect_result(NO_RECIPIENT, result, what)
        else:
            return message.recipients[number - 1]
        return None

    def _claim(self, message_id: bytes, number: int, term: int, result: list[Any], stamp: int, place: Place) -> None:
        what = f"the claim on {message_id.hex()}/{number} at {stamp}"
        recipient = self._find_recipient(message_id, number, result, stamp, what)
        if recipient is None:
            return
        if recipient.state == "delivered":
            self._expect_result(DELIVERED, result, what)
            return
        name = f"{message_id.hex()}/{number}"
        self.claims.on_commit(["acquire", name, "", "", term, 0], result, stamp, place)
        if recipient.state == "claimed" and stamp < recipient.until:
            self._expect_result(CLAIMED, result, what)
        elif result[0] != 0:
            self._violate("quarantine", f"{what} is told {result}; it is {recipient.state}")
        else:
            recipient.state, (recipient.token, recipient.until) = "claimed", result[1]
            message = self._messages[message_id]
            message.expires = max(message.expires, recipient.until)

    def _finish(
        self, message_id: bytes, number: int, token: int, delivered: bool, result: list[Any], stamp: int, place: Place
    ) -> None:
        what = f"the outcome of {token} on {message_id.hex()}/{number} at {stamp}"
        recipient = self._find_recipient(message_id, number, result, stamp, what)
        if recipient is None:
            return
        mine = recipient.state == "claimed" and recipient.token == token
        if not 0 < token <= recipient.token or not (mine or delivered):
            self._expect_result(LOST, result, what)
            return
        if recipient.state == "delivered":
            if self._expect_result([0, recipient.by == token], result, what) and recipient.by != token:
                recipient.deliveries += 1
            return
        if self._expect_result([0, True], result, what):
            name = f"{message_id.hex()}/{number}"
            if stamp < recipient.until:
                self.claims.on_commit(["release", name, recipient.token], [0, True], stamp, place)
            recipient.state, recipient.until = ("delivered" if delivered else "failed"), 0
            if delivered:
                recipient.by, recipient.deliveries = token, recipient.deliveries + 1
                self.delivered += 1

    def _discard(self, message_id: bytes, result: list[Any], stamp: int) -> None:
        what = f"discarding {message_id.hex()} at {stamp}"
        message = self._unexpired(message_id, stamp)
        if message is None:
            self._expect_result([0, False], result, what)
        elif any(each.state == "claimed" and stamp < each.until for each in message.recipients):
            self._expect_result(CLAIMED, result, what)
        elif self._expect_result([0, True], result, what):
            del self._messages[message_id]

    def finish(self, held: dict[tuple[bytes, int], tuple[str, int]], ids: set[bytes], stamp: int) -> None:
        """Check the final tables.

        `held` maps (id, number) to (state, deliveries) for each recipient that was ever claimed. `ids` has all
        messages, expired or not.
        """
        for message_id, message in self._messages.items():
            if stamp >= message.expires:
                continue
            if message_id not in ids:
                self._violate("quarantine", f"{message_id.hex()} is lost")
            for number, each in enumerate(message.recipients, 1):
                found = held.get((message_id, number), ("held", 0))
                if found != (each.state, each.deliveries):
                    self._violate(
                        "quarantine",
                        (
                            f"{message_id.hex()}/{number} is held as {found}, it is {each.state}, "
                            f"delivered {each.deliveries} times"
                        ),
                    )
