"""Checks that held messages are not released twice, either concurrently or after a delivery.

A node delivers a claimed message within 0.9 of the claim's term, counted from its request by its own clock. The cluster
gives the message to no other node before 0.952 of the term. A message may be delivered twice only if the outcome of the
first delivery was not known before the claim ended.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

BELIEF = 0.9


class Delivery(NamedTuple):
    """A server has taken the message. Times in seconds of one clock."""

    message: str
    at: float
    call: float
    """When the client requested the release."""
    confirmed_at: float = math.inf
    """When the client learned of the delivery, or infinity if it never did."""
    who: str = ""


class Refusal(NamedTuple):
    """A refusal because the message is already delivered."""

    message: str
    at: float


class FinalState(NamedTuple):
    """The final state that the cluster reports."""

    state: str
    deliveries: int


def violations(
    deliveries: Iterable[Delivery],
    refusals: Iterable[Refusal],
    standings: Mapping[str, FinalState],
    claim_seconds: float,
) -> list[str]:
    """`claim_seconds` is the term of all claims."""
    found: list[str] = []
    by_message: dict[str, list[Delivery]] = defaultdict(list)
    for delivery in sorted(deliveries, key=lambda each: each.at):
        for before in by_message[delivery.message]:
            apart = delivery.at - before.call
            if apart < BELIEF * claim_seconds:
                found.append(
                    f"{delivery.message}: delivered by {delivery.who} {apart:.3f} s after {before.who} had "
                    "asked to, who did"
                )
            if delivery.call > before.confirmed_at:
                found.append(
                    f"{delivery.message}: delivered by {delivery.who} at {delivery.at:.3f}, "
                    f"which {before.who} had done and "
                    f"was told at {before.confirmed_at:.3f}"
                )
        by_message[delivery.message].append(delivery)
    for message, at in refusals:
        if not any(delivery.at < at for delivery in by_message[message]):
            found.append(f"{message}: said at {at:.3f} to be delivered, which nobody had done")
    for message, standing in standings.items():
        done = by_message[message]
        confirmed = sum(delivery.confirmed_at < math.inf for delivery in done)
        if not confirmed <= standing.deliveries <= len(done):
            found.append(
                f"{message}: the cluster counts {standing.deliveries} deliveries of {len(done)}, "
                f"{confirmed} acknowledged"
            )
        if (standing.state == "delivered") != (standing.deliveries > 0):
            found.append(f"{message}: is {standing.state} after {standing.deliveries} deliveries")
    for message, done in by_message.items():
        if message not in standings and any(delivery.confirmed_at < math.inf for delivery in done):
            found.append(f"{message}: was delivered and is lost")
    return found
