"""Postfix's part of the replay.

It makes a policy request for each attempt, in the order of virtual time, until the message passes or is given up.
"""

import heapq
from collections.abc import Callable, Sequence
from typing import NamedTuple

from benchmarks.replay.traffic import NO_NAME, OUTGOING, Envelope, SmtpClient

Ask = Callable[[int, dict[str, str]], str]
"""A greylister: the action for a request at a virtual time."""


class Fate(NamedTuple):
    """The outcome for one message, in seconds since its first attempt."""

    envelope: Envelope
    deferrals: list[int]
    delay: float
    """Infinite if it never passed."""


def to_request(envelope: Envelope, client: SmtpClient, instance: str) -> dict[str, str]:
    """The attributes that Postfix 3.7 sends at RCPT, in its order."""
    login = envelope.sender if envelope.kind == OUTGOING else ""
    return {
        "request": "smtpd_access_policy",
        "protocol_state": "RCPT",
        "protocol_name": "ESMTP",
        "client_address": client.address,
        "client_name": client.name,
        "client_port": "40000",
        "reverse_client_name": client.name,
        "server_address": "192.0.2.25",
        "server_port": "25",
        "helo_name": f"[{client.address}]" if client.name == NO_NAME else client.name,
        "sender": envelope.sender,
        "recipient": envelope.recipient,
        "recipient_count": "0",
        "queue_id": "",
        "instance": instance,
        "size": "0",
        "etrn_domain": "",
        "stress": "",
        "sasl_method": "PLAIN" if login else "",
        "sasl_username": login,
        "sasl_sender": "",
        "ccert_subject": "",
        "ccert_issuer": "",
        "ccert_fingerprint": "",
        "ccert_pubkey_fingerprint": "",
        "encryption_protocol": "",
        "encryption_cipher": "",
        "encryption_keysize": "0",
        "policy_context": "",
    }


def deliver(envelopes: Sequence[Envelope], ask: Ask) -> list[Fate]:
    """The fate of each message, in the given order."""
    fates = [Fate(each, [], float("inf")) for each in envelopes]
    attempts = [each.attempts() for each in envelopes]
    queue = sorted((next(each), number) for number, each in enumerate(attempts))
    while queue:
        (time, client), number = heapq.heappop(queue)
        envelope, deferrals, _ = fates[number]
        action = ask(time, to_request(envelope, client, f"1.{number:x}.{len(deferrals):x}.0"))
        if action.startswith(("DUNNO", "PREPEND ")):
            fates[number] = Fate(envelope, deferrals, time - envelope.time)
        elif action.startswith("DEFER_IF_PERMIT ") and "Greylisted" in action:
            deferrals.append(time - envelope.time)
            if retry := next(attempts[number], None):
                heapq.heappush(queue, (retry, number))
        else:
            raise RuntimeError(f"the answer {action!r} is no verdict of a greylister")
    return fates
