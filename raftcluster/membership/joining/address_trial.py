"""Tests connectivity in both directions before a host is admitted, since it could otherwise join and never link.

    joiner                                        member
                           <-- "trial": true      with the challenge
    listen                 --> "reached"          with the request: the address at which the member answered
    try each               <-- {"addresses"}      of all members, once the token is proven
                           --> {"findings"}       try the joiner's address, and the one that it connected from

If the joiner's address fails but the one that it connected from works, the latter is recorded instead. Otherwise, an
address that does not answer only causes a warning, since the port may be opened later. A name that does not resolve is
a reason to refuse the join, unless its member is down: a failed host often loses its name. If it is the host name of
the cluster's only member, it is replaced by the address that the joiner reached. In a larger cluster the name is kept,
because other members may depend on it.
"""

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from ipaddress import ip_address
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import Refusal, Rejected
from raftcluster.internal import limits
from raftcluster.internal.arguments import to_address
from raftcluster.internal.concurrency import fan_out
from raftcluster.membership.joining.join_protocol import field
from raftcluster.membership.state.records import Member, rejected
from raftcluster.membership.state.tables import check_address, expect
from raftcluster.transport import sockets
from raftcluster.transport.ports import Address
from raftcluster.transport.stream import TlsStream

TRIAL_SECONDS: Final = 12.0
"""Timeout for trying an address. It is long because the resolver waits 5 s for each dead name server."""
TRIAL_DIAL_SECONDS: Final = 1.5
"""Timeout for one connection attempt, long enough to survive a lost packet."""


ANSWERS: Final = "answers"
"""Finding: the host is reachable at the address."""
SILENT: Final = "silent"
"""Finding: the name resolves, but no connection could be made."""
UNKNOWN: Final = "unknown"
"""Finding: the name does not resolve, or only to a loopback address, which cannot lead to another host."""


class TriedAddresses(NamedTuple):
    """The result of testing connectivity between a joining host and the members."""

    joiner: Address
    """The address to record for the joiner."""
    member: Address | None
    """A new address for the member that the joiner contacted, if that member needs one."""
    obstacle: Rejected | None
    """The reason why the joiner and the members would be unable to link, if that is certain."""


@contextmanager
def as_joiner(stream: TlsStream, listen: Address, progress: Callable[[str], None]) -> Iterator[Callable[[Value], None]]:
    """Run the joiner's side of the trial, listening on the node's future address in the meantime.

    Yields a handler for the member's `addresses` message. The handler tries each address, and sends back the findings.
    """
    try:
        listener = sockets.listen(listen)  # The kernel completes connections without an accept.
    except Refusal as error:
        listener = None
        progress(f"warning: the node would not be able to start now: {error}")

    def answer(message: Value) -> None:
        listed = field(message, "addresses", list)[: limits.VOTERS]
        addresses = [to_address(address, "address") for address in listed]
        findings = _try_all(addresses, _peer(stream), listen[0])
        # Port 0 tells the member that this host is not listening.
        stream.send({"findings": findings, "port": listen[1] if listener else 0})

    with listener or nullcontext():
        yield answer


def as_member(
    stream: TlsStream, members: Sequence[Member], up: Collection[str], name: str, advertised: Address, reached: Address
) -> TriedAddresses:
    """Run the member's side of the trial: have the joiner try the addresses of `members`, then try the joiner's.

    `up` has the ids of the members that this node reaches. `name` is the joiner's name, and `reached` is the address at
    which it reached this node. Stream errors propagate to the caller.
    """
    check_address(*advertised)
    # An observer that is down, or whose name is unknown to the joiner, must neither delay nor prevent the join.
    current = [member for member in members if not member.asleep_since and member.role != "observer"][: limits.VOTERS]
    stream.send({"addresses": [[member.host, member.port] for member in current]})
    answer = stream.receive(2 * TRIAL_SECONDS)
    findings = expect(field(answer, "findings", list), (str,) * len(current))
    moved = None
    obstacle = None
    notes = []
    # First, evaluate the joiner's findings about the members.
    for member, finding in zip(current, findings, strict=True):
        if finding == UNKNOWN and len(members) == 1:
            moved = reached
            notes.append(f"{name} cannot look up {member.host}: {member.name} gets the address {sockets.text(reached)}")
        elif finding == UNKNOWN and member.node_id not in up:
            notes.append(f"warning: {name} cannot look up {member.host}; correct that before {member.name} is back")
        elif finding == UNKNOWN:
            obstacle = _unknown(name, member.host, f"start {member.name} with `serve --advertise ADDRESS:PORT`")
        elif finding == SILENT and member.node_id not in up:
            notes.append(f"{member.name} is down")
        elif finding == SILENT:
            notes.append(_warning(member.name, (member.host, member.port)))

    # Then try to reach the joiner. If its advertised address fails, the one that it connected from may work.
    peer = _peer(stream)
    listening_port = field(answer, "port", int)
    is_listening = listening_port != 0
    source = (peer[0], listening_port)
    origin = sockets.bound(stream.socket)[0]
    (finding,) = _try_all([advertised], peer, origin, is_listening=is_listening)
    is_source_worth_trying = finding != ANSWERS and is_listening and source != advertised
    if is_source_worth_trying and _try_all([source], peer, origin) == [ANSWERS]:
        why = "cannot be looked up" if finding == UNKNOWN else "does not answer"
        notes.append(f"{sockets.text(advertised)} {why}: {name} gets the address {sockets.text(source)}")
        advertised = source
    elif finding == UNKNOWN:
        obstacle = _unknown("the members", advertised[0], "join with --advertise ADDRESS:PORT")
    elif finding == SILENT and is_listening:
        notes.append(_warning(name, advertised))

    if obstacle is None:
        for note in notes:
            stream.send({"progress": note})
    return TriedAddresses(advertised, moved, obstacle)


def _unknown(where: str, host: str, otherwise: str) -> Rejected:
    remedy = f"add it to DNS or to /etc/hosts on {where}, or {otherwise}; the token stays valid"
    return rejected("no-address", f"{where} cannot look up {host}", subject=host, remedy=remedy)


def _warning(name: str, address: Address) -> str:
    return f"warning: {name} does not answer at {sockets.text(address)}; check the firewall and its --advertise"


def _peer(stream: TlsStream) -> Address:
    host, port = to_address(stream.address, "peer")
    return host.removeprefix("::ffff:"), port


def _try_all(addresses: Sequence[Address], peer: Address, origin: str = "", *, is_listening: bool = True) -> list[str]:
    """Try to connect to all `addresses`, and return `ANSWERS`, `SILENT` or `UNKNOWN` for each.

    `peer` is the remote address of the join connection, which is known to be reachable.
    """
    findings = [UNKNOWN] * len(addresses)
    is_same_host = sockets.is_local(peer[0])

    def attempt(position: int) -> None:
        host, port = addresses[position]
        # A loopback address leads to the other node only if both are on one host.
        targets = [(ip, port) for ip in sockets.addresses(host) if is_same_host or not ip_address(ip).is_loopback]
        if not targets:
            return
        # This finding stands if the trial times out before a connection is made.
        findings[position] = SILENT
        if peer in targets or (is_listening and any(_is_open(target, origin) for target in targets)):
            findings[position] = ANSWERS

    fan_out.ask_all("raftcluster-trial", attempt, range(len(addresses)), TRIAL_SECONDS)
    # Return a copy, because a late thread may still write its finding.
    return list(findings)


def _is_open(address: Address, origin: str) -> bool:
    try:
        sockets.dial(address, time.monotonic() + TRIAL_DIAL_SECONDS, lambda _: None, origin).close()
    except OSError:
        return False
    return True
