"""Next steps for known problems that cut a node off from the other members. This module does no I/O.

These problems are harmless: once they are fixed, the members reconnect and nothing is lost.
"""

__lazy_modules__ = ["raftcluster.hosts.firewall.foreign_rules"]

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from raftcluster.hosts.firewall.foreign_rules import Obstacle
from raftcluster.internal.reporting.steps import Alternative, Condition, HostCommand, Step, simple_step
from raftcluster.internal.system.launcher import Launcher
from raftcluster.transport import sockets
from raftcluster.transport.ports import Address


class LostAddress(NamedTuple):
    """An IP address that the other members dial to reach this host, but that the host no longer has."""

    advertised: Address
    former: str
    present: str
    """The current source address of packets to the other members. Empty if this host has no route to them."""


def open_firewall(me: str, obstacles: Sequence[Obstacle]) -> Step:
    """Return the step that opens the cluster's port in another program's firewall chains."""
    commands = []
    for remedy, is_command in dict.fromkeys((each.remedy, each.is_command) for each in obstacles):
        if is_command:
            commands.append(HostCommand(me, "run", "and keep that rule for the next boot", remedy, remedy))
        else:
            commands.append(HostCommand(me, "repair", remedy))
    first = obstacles[0]
    cause = (
        f"a firewall on {me} keeps the other members out, in table {first.family} {first.table}, "
        f"chain {first.chain}: {first.why}"
    )
    return simple_step("firewall-foreign", cause, *commands)


def restore_names(me: str, unresolved: Mapping[str, str]) -> Step:
    """Return the step for fixing host names that do not resolve.

    `unresolved` maps each of these host names to the name of its member.
    """
    names = ", ".join(sorted(unresolved))
    alternatives = [Alternative([HostCommand(me, "repair", f"correct DNS or /etc/hosts, to resolve {names}")])]
    for host, member in sorted(unresolved.items()):
        # The name may have been deleted along with its host. Only the operator can know that, and must confirm it.
        enter = HostCommand(me, "repair", f"enter the last address of {host} in /etc/hosts, and run this command again")
        alternatives.append(Alternative([enter], [Condition("gone", member)]))
    return Step(
        "lookup", f"{me} cannot look up {names}, and knows no address at which that member answers", me, alternatives
    )


def announce_address(launcher: Launcher, me: str, lost: LostAddress) -> Step:
    """Return the step for a host whose IP address has changed."""
    host, port = lost.advertised
    cause = f"the other members look for {me} at {lost.former}, but this host no longer has that address"
    give_back = HostCommand(me, "repair", f"give this host the address {lost.former} again")
    if not lost.present:
        return simple_step("address-changed", cause, give_back)
    if host != lost.former:
        rename = HostCommand(
            me, "repair", f"point the name {host} to {lost.present}, in DNS or in /etc/hosts on all hosts"
        )
        return simple_step("address-changed", cause, rename)
    address = sockets.text((lost.present, port))
    if launcher.has_service:
        text = f"set RAFTCLUSTER_ADVERTISE={address} in /etc/default/raftcluster"
    else:
        text = f"give the node the option --advertise {address}"
    # The step's single shell line stays empty, because a restart alone would change nothing.
    restart = launcher.restart(me)._replace(usual_line="")
    return simple_step("address-changed", cause, HostCommand(me, "repair", text), restart)
