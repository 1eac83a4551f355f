"""An operator who does what `raftcluster status` advises, and learns of the network only what commands print."""

import re
import time
from collections.abc import Callable
from typing import NamedTuple

from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.status import AlternativeRow, CommandRow, NextStep
from tests.chaos.stories.hosts import LMTP_PORT, START, Host, Outcome
from tests.chaos.stories.round import Round
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.screen import check_screen
from tests.chaos.stories.site import StorySite, poll_for
from tests.chaos.stories.story import HOSTS
from tests.chaos.stories.traffic import COPY_SECONDS, Traffic

MOST_STEPS = 5
"""Each fault of a host that the operator has to repair by hand allows one further step."""
PATIENCE_SECONDS = 150.0
"""The operator waits this long for OK or for something to do. An empty host replaces itself only after a minute."""
KNOWING_SECONDS = 45.0
"""A node has this long to find a harmless cause that it can know."""
STEADY_LOOKS = 3
"""Advice, and OK, count when they were the same at this many looks: a person needs some seconds to read and type."""
REPEATED_LOOKS = 7
"""The step that was just taken counts again only after this many looks, because an alarm outlasts its cause."""
NETWORK_LOOKS = 15
"""A person searches the network only when no host has had other harmless advice for this many looks."""


class Choice(NamedTuple):
    """The alternative that the operator has chosen from the step of the host `asked`."""

    asked: Host
    step: NextStep
    alternative: AlternativeRow

    @property
    def work(self) -> list[tuple[str, str, str]]:
        """What is to be done. It stays the same while the words of the cause change."""
        return [(each["host"], each["action"], each["command"]) for each in self.alternative["commands"]]

    @property
    def is_search(self) -> bool:
        return bool(self.path)

    @property
    def path(self) -> set[str]:
        """The names of the hosts between which the network is to be searched, if it is."""
        if self.step["code"] == "link-down":
            return set(HOSTS).intersection(re.findall(r"\w+", self.step["cause"]))
        return {name for host, action, _ in self.work if action == "network" for name in (host, self.asked.name)}

    @property
    def is_discard(self) -> bool:
        return any(each["code"] == "no-copy" for each in self.alternative["conditions"])

    @property
    def rank(self) -> tuple[bool, bool]:
        """As on the screen, what loses data comes last. Of the rest, a search in the network is the most work."""
        return self.alternative["loss"] is not None, self.is_search


class Operator:
    def __init__(self, site: StorySite, traffic: Traffic, restore: Callable[[Host], None]) -> None:
        self._site = site
        self._traffic = traffic
        self._restore = restore
        self._searched: set[str] = set()
        """The operator has searched the network of these hosts since the last event."""
        self._repairs: dict[str, Callable[[Host], None]] = {
            "read-only": Host.make_writable,
            "lookup": lambda host: site.restore_names(),
            "address-changed": site.update_name,
            "peers": lambda host: site.write_roster(),
            "quarantine-former": self._empty_former_mail,
            "quarantine-copies": self._run_second_quarantine,
        }
        """Maps the code of a cause to the repair that the manual describes for it."""

    def follow_advice(self, spare_steps: int = MOST_STEPS) -> None:
        """Put slow lines and clocks right, then take the advised steps until all hosts say OK and have what is owed.

        The advice may take `spare_steps`, and one more for each fault that is still there.
        """
        site = self._site
        for host in site.in_service:
            site.set_clock_right(host)
            if host.line == "slow":
                site.repair(host)
        self._searched.clear()
        self._check_known_causes()
        most_steps = spare_steps + site.count_faults()
        steps = 0
        choice = None
        while choice := self._wait_for_advice(taken=choice):
            steps += 1
            site.note(f"# step {steps}: {choice.asked.name} says: {choice.step['cause']}")
            if steps > most_steps:
                raise Violation(Rule.ADVICE, f"more than {most_steps} steps are advised: {choice.work}")
            check_screen(choice.asked)
            self._take(choice)
        site.note("# all hosts say OK, and have all that is owed")

    def _check_known_causes(self) -> None:
        """A node that can know a harmless cause of its missing links must soon offer nothing that loses data."""
        for host in self._site.in_service:
            if self._site.can_know_obstacle(host) and all(_offers_loss(host) for _ in poll_for(KNOWING_SECONDS)):
                raise Violation(Rule.KNOWN_CAUSE, f"{host.name} offers a loss: {host.next_step()}")

    def _wait_for_advice(self, taken: Choice | None) -> Choice | None:
        """Return what to do next, or None if all hosts say OK and have all that is owed."""
        seen: list[object] = []
        ok_since = time.monotonic()
        shortfall = None
        for _ in poll_for(PATIENCE_SECONDS):
            found = Round(self._site, self._traffic)
            troubled = found.troubled_hosts()
            if troubled:
                ok_since = time.monotonic()
                shortfall = None
            choices = [choice for host in troubled for choice in self._choices(found, host)]
            choice = min(choices, key=lambda each: each.rank, default=None)
            seen.append(choice.work if choice else not troubled)
            needed = STEADY_LOOKS
            if choice and choice.is_search:
                needed = NETWORK_LOOKS
            elif taken and seen[-1] == taken.work:
                needed = REPEATED_LOOKS
            if seen[-1] and seen[-needed:] == seen[-1:] * needed:
                if choice:
                    return choice
                shortfall = self._traffic.shortfall()
                if shortfall is None:
                    return None
                if time.monotonic() - ok_since > COPY_SECONDS:
                    break
        said = {host.name: found.step(host) for host in troubled}
        raise shortfall or Violation(Rule.ADVICE, f"waiting does not lead to OK, and there is nothing to do: {said}")

    def _choices(self, found: Round, asked: Host) -> list[Choice]:
        """Return those alternatives of a host whose conditions hold, and which ask for more than to wait or to look."""
        step = found.step(asked)
        if step is None:
            return []
        choices = []
        for alternative in found.alternatives(asked):
            if all(found.holds(condition, asked) for condition in alternative["conditions"]):
                commands = [found.filled_in(each, asked) for each in alternative["commands"]]
                commands = [each for each in commands if each["action"] != "look"]
                choice = Choice(asked, step, {**alternative, "commands": commands})
                if commands and all(self._can_do(found, choice, each) for each in commands):
                    choices.append(choice)
        return choices

    def _can_do(self, found: Round, choice: Choice, command: CommandRow) -> bool:
        step = choice.step
        host = self._site.hosts.get(command["host"])
        if host not in self._site.in_service:
            # A node takes some seconds to notice that a host is gone, so a command for such a host may still change.
            return _is_running_stop(host, command, step)
        if command["action"] == "network" and choice.asked.name not in found.misses(host):
            return False
        if choice.is_search:
            return not choice.path <= self._searched
        if command["action"] == "repair" and step["code"] == "quarantine-copies":
            return choice.is_discard or self._host_for_second_copy(host) is not None
        if command["action"] == "repair":
            return step["code"] in self._repairs
        return command["action"] != "wait"

    def _take(self, choice: Choice) -> None:
        site = self._site
        self._traffic.take_stock()
        if loss := choice.alternative["loss"]:
            self._traffic.announce_loss([site.hosts[name] for name in loss["hosts"] if name in site.hosts])
        output = ""
        for command in choice.alternative["commands"]:
            host = site.host(command["host"])
            match command["action"]:
                case "network" | "repair" if choice.is_search:
                    self._search(choice.path)
                case "repair" if choice.is_discard:
                    self._discard_lost_mail(host, is_announced=loss is not None)
                case "repair":
                    site.note(f"# on {host.name}: {command['text']}")
                    self._repairs[choice.step["code"]](host)
                case "roster":
                    site.write_roster()
                case "restore":
                    owed = set().union(*self._traffic.owed.values())
                    self._restore(host)
                    self._traffic.owed[host] |= owed  # A restore that the product advises must lose nothing.
                case "start" | "restart":
                    # Only a start can show that a node is unable to run. `status` must then have another step.
                    if site.type(host, command["command"]).code and (host.next_step() or {}).get("code") == "stopped":
                        raise Violation(Rule.ADVICE, f"{host.name} has failed to start, and only advises a start")
                    if "each other stopped member" in command["text"]:
                        self._start_stopped_members(choice.asked)
                case "enter-token":
                    done = site.type(host, command["command"], output)
                    # Only a try shows that the member is out of reach. The error then says so.
                    is_unanswered = done.code in (Unavailable.exit_code, OutcomeUnknown.exit_code)
                    if is_unanswered and re.search("network|firewall|cannot reach", done.errors):
                        self._search({name for name, _, _ in choice.work})
                        done = site.type(host, command["command"], output)
                    _check_accepted(command, done)
                case _:
                    done = site.type(host, command["command"])
                    _check_accepted(command, done)
                    output = done.output
        if choice.step["code"] == "firewall-foreign":
            choice.asked.faults.discard("blocked")

    def _search(self, names: set[str]) -> None:
        self._searched |= names
        for host in self._site.in_service:
            if host.name in names:
                self._site.search_network(host)

    def _start_stopped_members(self, asked: Host) -> None:
        found = Round(self._site, self._traffic)
        for host in self._site.in_service:
            if host.name in found.misses(asked) and found.is_stopped(host):
                self._site.type(host, START)

    # ---- These are the manual's procedures for held mail.

    def _empty_former_mail(self, host: Host) -> None:
        self._site.type(host, "find /var/lib/raftcluster/quarantine-former -type f -delete")

    def _discard_lost_mail(self, host: Host, *, is_announced: bool) -> None:
        if lost := self._traffic.messages_without_file(host):
            done = self._site.type(host, f"raftcluster quarantine discard --yes {' '.join(lost)}")
            if done.code:
                raise Violation(Rule.ADVICE, f"lost messages cannot be discarded: {done.errors.strip()}")
            if is_announced:
                self._traffic.excuse_discarded(lost)

    def _run_second_quarantine(self, host: Host) -> None:
        if other := self._host_for_second_copy(host):
            other.variables["RAFTCLUSTER_QUARANTINE"] = f"127.0.0.1:{LMTP_PORT}"
            self._site.type(other, f"systemctl stop raftcluster && {START}")

    def _host_for_second_copy(self, host: Host) -> Host | None:
        """Return a host that could run the quarantine, if no other than `host` does."""
        others = [each for each in self._site.in_service if each is not host]
        if others and not any(each.variables["RAFTCLUSTER_QUARANTINE"] for each in others):
            return others[0]
        return None


def _check_accepted(command: CommandRow, done: Outcome) -> None:
    if done.code:
        raise Violation(Rule.ADVICE, f"refused on {command['host']}: {command['command']}: {done.errors.strip()}")


def _is_running_stop(host: Host | None, command: CommandRow, step: NextStep) -> bool:
    """Return True if all that an alternative asks for is to stop a host that was given up, but still runs."""
    is_alone = any(each["commands"] == [command] for each in step["alternatives"])
    return host is not None and host.is_running and command["action"] == "stop" and is_alone


def _offers_loss(host: Host) -> bool:
    """Return True if the host's node lacks a link, and its step has an alternative that loses data."""
    status = host.status()
    if status is None or all(each["linked"] for each in status["members"]):
        return False
    return any(each["loss"] for each in (status["next_step"] or {}).get("alternatives", ()))
