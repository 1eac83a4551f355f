"""An operator who does what `raftcluster status` advises, and knows only which hosts are gone for good."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from tests.chaos.stories.hosts import FINAL_EXIT_CODES, LMTP_PORT, Host
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.site import Site, looks
from tests.chaos.stories.traffic import Traffic, is_ok

if TYPE_CHECKING:
    from raftcluster.status import NextStep

MOST_STEPS = 5
LOST_EXIT_CODES = (13, 18)
"""A node that was removed, or whose data is damaged, ends with one of these."""
PATIENCE_SECONDS = 150.0
"""The operator waits this long for OK or for something to do. An empty host replaces itself only after a minute."""
STEADY_LOOKS = 3
"""Advice, and OK, count when they were the same at this many looks: a person needs some seconds to read and type."""
REPEATED_LOOKS = 7
"""The step that was just taken counts again only after this many looks, because an alarm outlasts its cause."""
START = "systemctl start raftcluster"
STOP = "systemctl stop raftcluster"
EMPTY_FORMER = "find /var/lib/raftcluster/quarantine-former -type f -delete"
RESTORE = "the manual's steps to restore a backup"
WRITE_ROSTER = "the manual's steps to change the roster"
HOLD_MAIL = "the manual's steps to run the quarantine"


def _holds_mail(host: Host) -> bool:
    return bool(host.variables["RAFTCLUSTER_QUARANTINE"])


class Action(NamedTuple):
    host: Host
    command: str


class Operator:
    def __init__(self, site: Site, traffic: Traffic, restore: Callable[[Host], None]) -> None:
        self._site = site
        self._traffic = traffic
        self._restore = restore
        self._said: dict[str, str] = {}
        self._lost: set[Host] = set()

    def follow_advice(self) -> None:
        """Put lines and clocks right, and then take the advised steps until all hosts in service say OK."""
        for host in self._site.in_service:
            self._site.repair(host)
        steps = 0
        action = None
        while advised := self._wait_for_advice(taken=action):
            action, cause = advised
            steps += 1
            self._site.note(f"# step {steps}: {cause}")
            if steps > MOST_STEPS:
                raise Violation(Rule.ADVICE, f"a sixth step is advised, on {action.host.name}: {action.command}")
            self._take(action, cause)
        self._site.note("# all hosts say OK")
        self._traffic.check_survival()

    def _wait_for_advice(self, taken: Action | None) -> tuple[Action, str] | None:
        """Return what to do next and its cause, or None if all is OK."""
        seen: list[Action | bool] = []
        for _ in looks(PATIENCE_SECONDS):
            troubled = [host for host in self._site.in_service if not self._is_done(host)]
            # A start that has just failed has printed its own advice, so that host is asked first.
            advised = self._ask(sorted(troubled, key=lambda each: taken != (each, START)))
            seen.append(advised[0] if advised else not troubled)
            needed = REPEATED_LOOKS if seen[-1] == taken else STEADY_LOOKS
            if seen[-1] and seen[-needed:] == seen[-1:] * needed:
                return advised
        raise Violation(Rule.ADVICE, f"waiting does not lead to OK, and there is nothing to do: {self._said}")

    def _is_done(self, host: Host) -> bool:
        """The alarm about a member that is gone takes some seconds, so an OK does not count while one is listed."""
        return is_ok(host) and not any(map(self._is_gone, self._members(host)))

    def _members(self, host: Host) -> list[str]:
        return [each["name"] for each in (host.status() or {}).get("members", [])]

    def _ask(self, hosts: list[Host]) -> tuple[Action, str] | None:
        """Return the first advice that is more than to wait. A failed service catches the eye first."""
        self._said = {}
        for host in sorted(hosts, key=lambda each: (not each.has_failed, not each.is_running)):
            step = self._next_step(host)
            while step and step["if_gone"] and (self._is_gone(step["host"]) or self._is_futile(step)):
                step = step["if_gone"]
            self._said[host.name] = f"{step['cause']} ({step['host']}# {step['command']})" if step else "no step"
            if step and step["command"] == STOP and self._site.host(step["host"]).is_running:
                return Action(self._site.host(step["host"]), STOP), f"{host.name} says: {step['cause']}"
            action = self._to_action(step, host) if step and not self._is_gone(step["host"]) else None
            # A node takes some seconds to notice that a host is gone, so a command that needs one may still change.
            if action and not any(map(self._is_gone, re.findall(r"ssh (\w+)", action.command))):
                return action, f"{host.name} says: {step['cause']}"
        return None

    def _next_step(self, host: Host) -> NextStep | None:
        answer = host.status() or json.loads(host.run(["status", "--json"], "").output)
        return answer.get("error", answer)["next_step"]

    def _is_whole(self, name: str) -> bool:
        """Return True if this host has a leader, and a link to every member."""
        status = self._site.host(name).status()
        return bool(status and status["leader"] and all(each["linked"] for each in status["members"]))

    def _is_futile(self, step: NextStep) -> bool:
        """Return True if the step starts a host whose last start has shown that it is lost as a member."""
        host = self._site.host(step["host"])
        return step["command"] == START and host.has_failed and host in self._lost

    def _is_gone(self, name: str) -> bool:
        return self._site.hosts.get(name) not in self._site.in_service

    def _to_action(self, step: NextStep, asked: Host) -> Action | None:
        """Return what a step asks for, given the conditions that its cause names. None means to wait."""
        host = self._site.host(step["host"])
        cause = step["cause"]
        if referral := re.search(r"status on (\w+)\W+\w+ that only points back to \w+(?:, run on \w+: (.*))?", cause):
            there = None if self._is_gone(referral[1]) else self._next_step(self._site.host(referral[1]))
            is_led = there and (self._site.host(referral[1]).status() or {}).get("leader")
            points_back = is_led and there["host"] == asked.name and "Choose the data" not in there["cause"]
            return Action(asked, referral[2] or step["command"]) if points_back else None
        if (first := re.search(r"status on (\w+) misses a member", cause)) and not self._is_whole(first[1]):
            return None
        successor = re.search(r"if a further host has joined .*, and then run on \w+: (.*)", cause)
        further = [each for each in self._site.in_service if each.has_data and each.name not in self._members(asked)]
        if successor and further:
            member = further[0]
            command = successor[1].replace("MEMBER", member.name).replace("ADDRESS", f"{member.name}:9777")
            return Action(asked, command) if self._is_whole(member.name) else None
        if step["command"] and not (step["command"] == START and host.is_running):
            return Action(host, step["command"])
        if unlisted := re.search(r"there does not list (\w+), run on \1: (.*)", cause):
            is_unlisted = self._is_whole(host.name) and asked.name not in self._members(host)
            return Action(asked, unlisted[2]) if is_unlisted else None
        if choice := re.search(r"To keep that of (\w+), run on \1: (.*)", cause):
            return Action(self._site.host(choice[1]), choice[2])
        return self._to_repair(cause, host, asked)

    def _to_repair(self, cause: str, host: Host, asked: Host) -> Action | None:
        """Return the repair on `host` that a cause without a command names in words, or None to wait."""
        if "quarantine-former" in cause:
            others = re.findall(r"\w+", cause.partition("do the same for")[2])
            return Action(host, " && ".join([EMPTY_FORMER, *(f"ssh {each} {EMPTY_FORMER}" for each in others)]))
        if "on no member" in cause and "must wait" not in cause and (lost := self._messages_without_file(host)):
            return Action(host, f"raftcluster quarantine discard --yes {' '.join(lost)}")
        others = [each for each in self._site.in_service if each is not host]
        if "run another member with --quarantine" in cause and others and not any(map(_holds_mail, others)):
            return Action(others[0], HOLD_MAIL)
        without_state = re.findall(r"(\w+) (?:was removed|runs, but has lost its data)", cause)
        members = [each for each in self._site.in_service if each.has_data and each.name not in without_state]
        if "restore a backup" in cause and not members:
            return Action(host, RESTORE)
        outside = re.search(r"if ([\w, ]+) will not come", cause)
        if outside and any(map(self._is_gone, outside[1].split(", "))):
            return Action(host, WRITE_ROSTER)
        if re.search("(secrets|lists) differ|on its list", cause) and self._site.has_different_rosters():
            return Action(host, WRITE_ROSTER)
        if any(each["code"] == "peers" and each["text"] in cause for each in self._alarms(asked)):
            return Action(host, WRITE_ROSTER)
        return None

    def _alarms(self, host: Host) -> list[dict[str, str]]:
        return (host.status() or {}).get("cluster_alarms", [])

    def _messages_without_file(self, host: Host) -> list[str]:
        hosts = self._site.in_service
        messages = self._traffic.envelopes(host)
        return [message for message in messages if not any(self._traffic.has_file(each, message) for each in hosts)]

    def _take(self, action: Action, cause: str) -> None:
        host, command = action
        self._traffic.take_stock()
        if command == RESTORE:
            owed = set().union(*self._traffic.owed.values())
            self._restore(host)
            self._traffic.owed[host] |= owed  # A restore that the product advises must lose nothing.
            return
        if command == WRITE_ROSTER:
            self._site.write_roster()
            return
        if command == HOLD_MAIL:
            host.variables["RAFTCLUSTER_QUARANTINE"] = f"127.0.0.1:{LMTP_PORT}"
            command = "systemctl restart raftcluster"
        done = self._site.type(host, command)
        if command == START and done.code in LOST_EXIT_CODES:
            self._lost.add(host)
        # Only a start can show that a host was removed or put back. That costs a step, and the host has the next one.
        if done.code and not (command == START and done.code in FINAL_EXIT_CODES):
            raise Violation(Rule.ADVICE, f"refused on {host.name}: {command}: {done.errors.strip()}")
        if "will be lost" in cause:
            for name in re.findall(r"(?:ssh (\w+) )?raftcluster rejoin", command):
                self._traffic.owed[self._site.host(name or host.name)].clear()
