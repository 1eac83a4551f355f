"""Invites for new hosts, also after an interrupted join."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from raftcluster.errors import PushFailed
from raftcluster.hosts.deployment import is_named
from raftcluster.hosts.discovery.candidate import Candidate
from raftcluster.hosts.installation.enrolment import TTL_SECONDS, NewCluster, enrol
from raftcluster.hosts.installation.paths import HostPaths
from raftcluster.hosts.installation.rollout import InstallStep, Rollout, Work
from raftcluster.hosts.installation.target import InstalledState, TargetHost
from raftcluster.hosts.remote.shell import CommandResult, RunningCommand
from tests.hosts.installation.samples import ARTEFACT, FACTS

MEMBERS = [{"name": "mx1", "node_id": "n1"}, {"name": "mx2", "node_id": "n2"}]
WHERE = {name: Candidate(name, ("192.0.2.2",), name) for name in ("mx2", "mx3")}
INVITED = ["--ttl", str(TTL_SECONDS), "--address", "192.0.2.2"]


class Member:
    """Answers commands as a node does, and records them."""

    def __init__(self) -> None:
        self.asked: list[list[str]] = []

    def command(self, *words: str) -> Any:
        self.asked.append([*words])
        if words == ("members",):
            return MEMBERS
        if words[0] == "greylist":
            return {}
        if words[0] == "invite" and "mx2" in words:
            raise PushFailed("mx2 is a member already (name-taken)", subject="mx2")
        return {"host": "mx1", "port": 9777, "token": "rc1.token"}


class Joining:
    """The shell of a host on which every step succeeds."""

    def __init__(self, host: str, names: Mapping[str, str]) -> None:
        self.host = host
        self.given: list[str] = []
        self._names = names

    def run(self, words: Sequence[str], given: str = "", seconds: float = 0) -> CommandResult:
        if words[0] == "getent":
            address = self._names.get(words[-1])
            lines = f"{address}  STREAM {words[-1]}\n{address}  DGRAM\n"
            return CommandResult(0, lines, "") if address else CommandResult(2, "", "")
        self.given.append(given)
        return CommandResult(0, "", "")

    def start(self, words: Sequence[str]) -> RunningCommand:
        raise AssertionError(words)


def work(name: str, joining: str, **names: str) -> Work:
    target = TargetHost(name, Joining(name, names), replace(FACTS, root=True), HostPaths())
    return Work(target, enter=True, left=[InstallStep.ENTER], found=InstalledState(begun=True, joining=joining))


def test_enrolling_an_observer_runs_invite_with_the_observer_option() -> None:
    member = Member()
    observer = work("mx3", "")
    observer.is_observer = True
    enrol(Rollout(ARTEFACT, "", lambda host, text: None), [observer], WHERE, member.command, None)
    assert member.asked == [["invite", "mx3", *INVITED, "--observer"]]


@pytest.mark.parametrize(("typed", "fits"), [("ann@Web1:9000", True), ("192.0.2.7", True), ("web2", False)])
def test_host_can_be_selected_by_name_alias_or_address(typed: str, fits: bool) -> None:
    assert is_named(Candidate("web1.example.org", ("192.0.2.7",), aliases=("web1",)), [typed]) is fits


@pytest.mark.parametrize(
    ("joining", "verb"),
    [
        ("n2", ["members", "replace", "mx2", "--reason", "its join was cut off", "mx2"]),
        ("", ["invite", "mx2"]),
        ("another", ["invite", "mx2"]),
    ],
)
def test_enrolment_replaces_a_member_only_after_an_interrupted_join(joining: str, verb: list[str]) -> None:
    seat, works = Member(), [work("mx2", joining), work("mx3", "")]
    said: list[str] = []
    enrol(Rollout(ARTEFACT, "", lambda host, text: said.append(f"{host} {text}")), works, WHERE, seat.command, None)
    asked = [each for each in seat.asked if each != ["members"]]
    assert asked == [[*verb, *INVITED], ["invite", "mx3", *INVITED]]
    assert bool(works[0].error) is (verb[0] == "invite"), "the name belongs to another member, which is an error"
    assert works[1].done == [InstallStep.ENTER]
    assert works[1].error is None


@pytest.mark.parametrize(
    ("voters", "observers", "mail", "is_set"),
    [(2, 0, True, True), (2, 1, True, True), (1, 1, True, False), (3, 0, True, False), (2, 0, False, False)],
)
def test_installer_enables_local_greylisting_fallback_for_two_voter_clusters(
    monkeypatch: pytest.MonkeyPatch, voters: int, observers: int, mail: bool, is_set: bool
) -> None:
    founder = Member()
    monkeypatch.setattr(TargetHost, "command", lambda _, *words: founder.command(*words))
    names = [f"host{number}" for number in range(voters + observers)]
    works = [work(name, "") for name in names]
    for each in works[voters:]:
        each.is_observer = True
    where = {name: Candidate(name, ("192.0.2.2",), name) for name in names}
    enrol(Rollout(ARTEFACT, "", lambda host, text: None), works, where, None, NewCluster("mail", mail))
    assert any("on_unavailable=local" in words for words in founder.asked) is is_set


@pytest.mark.parametrize("is_founder", [True, False])
@pytest.mark.parametrize(
    ("discovered", "members_view", "invited"),
    [
        pytest.param("127.0.1.1", "192.0.2.2", ["192.0.2.2"], id="typed on the host"),
        pytest.param("10.0.0.2", "192.0.2.2", ["192.0.2.2", "10.0.0.2"], id="heartbeat network"),
        pytest.param("192.0.2.2", "192.0.2.2", ["192.0.2.2"], id="same view"),
        pytest.param("192.0.2.2", "", ["192.0.2.2"], id="unknown to the member"),
        pytest.param("127.0.1.1", "", [], id="no usable address"),
    ],
)
def test_invitation_admits_the_addresses_at_which_a_member_finds_the_host(
    monkeypatch: pytest.MonkeyPatch, is_founder: bool, discovered: str, members_view: str, invited: list[str]
) -> None:
    member = Member()
    monkeypatch.setattr(TargetHost, "command", lambda _, *words: member.command(*words))
    first = work("mx1", "", mx3=members_view)
    if not is_founder:
        first.left.clear()
    works = [first, work("mx3", "", mx3="127.0.1.1")]
    where = {"mx1": Candidate("mx1", ("192.0.2.1",), "mx1"), "mx3": Candidate("mx3", (discovered,), "mx3")}
    rollout = Rollout(ARTEFACT, "", lambda host, text: None)
    enrol(rollout, works, where, None if is_founder else member.command, NewCluster("mail", mail=False))
    (words,) = member.asked
    assert [address for option, address in pairwise(words) if option == "--address"] == invited
