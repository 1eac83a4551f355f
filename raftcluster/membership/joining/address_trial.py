"""Tries the addresses in both directions before a host is admitted. Otherwise it could join and never be linked.

    joiner                                        member
                           <-- "trial": true      with the challenge
    listen                 --> "reached"          with the request: the address at which the member has answered
    try each               <-- {"addresses"}      of all members, once the token is proven
                           --> {"findings"}       try the joiner's address, and the one that it has connected from

An address that does not answer only causes a warning, since a port may be opened later. A name that cannot be looked up
is replaced or refused. A member's address is replaced only while it is the only member, because others may depend on
the address.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import Refusal, Rejected
from raftcluster.internal import limits
from raftcluster.internal.arguments import to_address
from raftcluster.membership.joining.join_protocol import field
from raftcluster.membership.records import Member, rejected
from raftcluster.membership.tables import check_address, expect
from raftcluster.transport import sockets
from raftcluster.transport.ports import Address
from raftcluster.transport.stream import Stream

TRIAL_SECONDS: Final = 12.0
"""Trying an address for a joiner may take this long, because the resolver waits 5 s for each dead name server."""
TRIAL_DIAL_SECONDS: Final = 1.5
"""One connection of a trial may take this long, which survives a lost packet."""


ANSWERS: Final = "answers"
SILENT: Final = "silent"
UNKNOWN: Final = "unknown"
"""The name has no address, or only one of the loopback interface, which does not lead to another host."""


class TriedAddresses(NamedTuple):
    """The result of a trial."""

    joiner: Address
    member: Address | None
    """A new address for the member that was asked."""
    obstacle: Rejected | None


@contextmanager
def as_joiner(stream: Stream, listen: Address, progress: Callable[[str], None]) -> Iterator[Callable[[Value], None]]:
    """Listen where the node will. Yields the function that answers the member's list of addresses."""
    try:
        listener = sockets.listen(listen)  # The kernel completes connections: none needs to be accepted.
    except Refusal as error:
        listener = None
        progress(f"warning: the node could not start now: {error}")

    def answer(message: Value) -> None:
        addresses = [to_address(each, "address") for each in field(message, "addresses", list)[: limits.VOTERS]]
        stream.send({"findings": _try_all(addresses, _peer(stream), listen[0]), "port": listen[1] if listener else 0})

    try:
        yield answer
    finally:
        if listener is not None:
            listener.close()


def as_member(
    stream: Stream, members: Sequence[Member], name: str, advertised: Address, reached: Address
) -> TriedAddresses:
    """Try the addresses of `members` and of the joiner `name`, which has connected to this node at `reached`.

    The errors of the stream are passed on.
    """
    check_address(*advertised)
    # An observer that is down, or whose name is unknown to the joiner, must neither delay nor prevent the join.
    awake = [each for each in members if not each.asleep_since and each.role != "observer"][: limits.VOTERS]
    stream.send({"addresses": [[each.host, each.port] for each in awake]})
    answer = stream.receive(2 * TRIAL_SECONDS)
    findings = expect(field(answer, "findings", list), (str,) * len(awake))
    moved = None
    obstacle = None
    notes = []
    for member, finding in zip(awake, findings, strict=True):
        if finding == UNKNOWN and len(members) == 1:
            moved = reached
            notes.append(f"{name} cannot look up {member.host}: {member.name} gets the address {sockets.text(reached)}")
        elif finding == UNKNOWN:
            obstacle = _unknown(name, member.host, f"start {member.name} with `serve --advertise ADDRESS:PORT`")
        elif finding == SILENT:
            notes.append(_warning(member.name, (member.host, member.port)))

    source = (_peer(stream)[0], field(answer, "port", int))
    origin = sockets.bound(stream.socket)[0]
    (finding,) = _try_all([advertised], _peer(stream), origin, is_listening=bool(source[1]))
    if (
        finding != ANSWERS
        and source[1]
        and source != advertised
        and _try_all([source], _peer(stream), origin) == [ANSWERS]
    ):
        why = "cannot be looked up" if finding == UNKNOWN else "does not answer"
        notes.append(f"{sockets.text(advertised)} {why}: {name} gets the address {sockets.text(source)}")
        advertised = source
    elif finding == UNKNOWN:
        obstacle = _unknown("the members", advertised[0], "join with --advertise ADDRESS:PORT")
    elif finding == SILENT and source[1]:
        notes.append(_warning(name, advertised))
    for note in notes if obstacle is None else ():
        stream.send({"progress": note})
    return TriedAddresses(advertised, moved, obstacle)


def _unknown(where: str, host: str, otherwise: str) -> Rejected:
    remedy = f"enter it in DNS or in /etc/hosts of {where}, or {otherwise}; the token stays valid"
    return rejected("no-address", f"{where} cannot look up {host}", subject=host, remedy=remedy)


def _warning(name: str, address: Address) -> str:
    return f"warning: {name} does not answer at {sockets.text(address)}; check the firewall and its --advertise"


def _peer(stream: Stream) -> Address:
    host, port = to_address(stream.address, "peer")
    return host.removeprefix("::ffff:"), port


def _try_all(addresses: Sequence[Address], peer: Address, origin: str = "", *, is_listening: bool = True) -> list[str]:
    """Return the finding for each address. `peer` is the other end of the stream.

    Each address gets a thread of its own, because a look-up cannot be interrupted.
    """
    findings = [UNKNOWN] * len(addresses)
    is_same_host = sockets.is_local(peer[0])

    def attempt(position: int, host: str, port: int) -> None:
        found = [(each, port) for each in sockets.addresses(host) if is_same_host or not ip_address(each).is_loopback]
        if found:
            findings[position] = SILENT
            if peer in found or (is_listening and any(_is_open(each, origin) for each in found)):
                findings[position] = ANSWERS

    threads = [
        threading.Thread(target=attempt, args=(position, *address), name="raftcluster-trial", daemon=True)
        for position, address in enumerate(addresses)
    ]
    for thread in threads:
        thread.start()
    end = time.monotonic() + TRIAL_SECONDS
    for thread in threads:
        thread.join(max(0.0, end - time.monotonic()))
    return list(findings)


def _is_open(address: Address, origin: str) -> bool:
    try:
        sockets.dial(address, time.monotonic() + TRIAL_DIAL_SECONDS, lambda _: None, origin).close()
    except OSError:
        return False
    return True
