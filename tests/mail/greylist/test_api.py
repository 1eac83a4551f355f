"""The greylist's API on an in-process host."""

import asyncio
from typing import Any

import pytest

from raftcluster.errors import (
    OutcomeUnknown,
    RaftclusterError,
    Refusal,
    Rejected,
    StorageFailed,
    Unavailable,
)
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.check import ANSWERED, HEAD, Mail
from raftcluster.mail.greylist.machine.machine import GreylistMachine, read_totals
from raftcluster.mail.greylist.machine.settings import (
    SHORT_DELAY,
    Settings,
    SettingsRevision,
    waits_of,
)
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.stages import verdicts
from raftcluster.mail.greylist.verdict import Verdict
from tests.support.builders import make_greylist
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of

DELAY, WINDOW, LIFE = waits_of(Settings())
MAIL_FIELDS = ("192.0.2.7", None, "a@example.net", "b@example.org", None, False, False)
MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


@pytest.fixture
def host() -> LocalHost:
    return LocalHost([GreylistMachine(), ListsMachine()])


@pytest.fixture
def greylist(host: LocalHost) -> Greylist:
    return make_greylist(host)


def ask(greylist: Greylist, how: str, **mail: Any) -> Verdict:
    """Run one check through the method that `how` names: `check`, `acheck` or `submit`."""
    if how == "check":
        return greylist.check(**mail)
    if how == "acheck":
        return asyncio.run(greylist.acheck(**mail))
    answers: list[tuple[Verdict | None, RaftclusterError | None]] = []
    greylist.submit(lambda verdict, error: answers.append((verdict, error)), **mail)
    ((verdict, error),) = answers
    if error is not None:
        raise error
    assert verdict is not None
    return verdict


CHECK_METHODS = pytest.mark.parametrize("how", ["check", "acheck", "submit"])


@CHECK_METHODS
def test_triplet_is_deferred_until_the_delay_has_elapsed(host: LocalHost, greylist: Greylist, how: str) -> None:
    assert ask(greylist, how, **MAIL) == Verdict(
        action="defer", reason="new", seconds_left=180, text="Greylisted, retry in 180 s"
    )
    host.now += DELAY - 1
    assert ask(greylist, how, **MAIL) == Verdict(
        action="defer", reason="early", seconds_left=1, text="Greylisted, retry in 1 s"
    )
    host.now += 1501
    header = "X-Greylist: delayed 181 seconds by raftcluster at node-1.example.org"
    assert ask(greylist, how, **MAIL) == Verdict(action="pass", reason="waited", delayed_seconds=181, header=header)
    assert ask(greylist, how, **MAIL) == Verdict(action="pass", reason="known")


@pytest.mark.parametrize(("sender", "recipient"), [("<{}>", "{}"), ("{}", "<{}>"), ("<{}>", "<{}>")])
def test_angle_brackets_around_an_address_are_ignored(host, greylist, sender, recipient):
    def check(to, *, is_bare=False):
        addresses = ("a@example.net", to) if is_bare else (sender.format("a@example.net"), recipient.format(to))
        return greylist.check(client="192.0.2.7", sender=addresses[0], recipient=addresses[1].encode())

    assert check("postmaster@example.org").action == "pass"
    assert check("b@example.org", is_bare=True).reason == "new"
    host.now += 1_000
    assert check("b@example.org").reason == "early"


def test_retry_with_equivalent_addresses_is_accepted(host: LocalHost, greylist: Greylist) -> None:
    greylist.check(client="192.0.2.7", sender="prvs=0001aaaaaa=a@Example.net", recipient="B@example.org")
    host.now += DELAY
    verdict = greylist.check(
        client="::ffff:192.0.2.99", sender="prvs=0002bbbbbb=A@example.net", recipient="b@example.org."
    )
    assert verdict.reason == "waited"


@pytest.mark.parametrize(("sender", "reason"), [("a@example.net", "known"), ("", "new"), ("<>", "new")])
def test_record_lifetime_is_extended_on_use_except_for_bounces(
    host: LocalHost, greylist: Greylist, sender: str, reason: str
) -> None:
    mail = {**MAIL, "sender": sender}
    greylist.check(**mail)
    host.now += DELAY
    greylist.check(**mail)
    host.now += LIFE - 1
    assert greylist.check(**mail).reason == "known"
    host.now += 1
    assert greylist.check(**mail).reason == reason


@CHECK_METHODS
@pytest.mark.parametrize("wrong", [{"client": "unknown"}, {"recipient": ""}])
def test_invalid_addresses_are_rejected_before_anything_is_submitted(
    host: LocalHost, greylist: Greylist, how: str, wrong: dict[str, str]
) -> None:
    with pytest.raises(Rejected):
        ask(greylist, how, **{**MAIL, **wrong})
    assert host.proposals == 0


@CHECK_METHODS
def test_check_is_idempotent_within_an_smtp_transaction(host: LocalHost, greylist: Greylist, how: str) -> None:
    greylist.check(**MAIL)
    host.now += DELAY
    first = ask(greylist, how, **MAIL, instance="4711.1")
    host.now += 1000
    assert ask(greylist, how, **MAIL, instance="4711.1") == first
    assert first.header is not None
    assert read_totals(host.tables["greylist"]) == {b"node-1\0\0": (1, 1, 1, 0)}
    assert ask(greylist, how, **MAIL, instance="4711.2").reason == "known"


def test_header_is_added_once_per_message(host: LocalHost, greylist: Greylist) -> None:
    recipients = ["b@example.org", "c@example.org", "d@example.org"]
    for recipient in recipients:
        greylist.check(**{**MAIL, "recipient": recipient})
    host.now += DELAY
    again = recipients + recipients[:1]
    verdicts = [greylist.check(**{**MAIL, "recipient": each}, instance="4711.1") for each in again]
    assert [verdict.reason for verdict in verdicts] == ["waited"] * 4
    assert [verdict.header is not None for verdict in verdicts] == [True, False, False, True]


def test_header_cache_is_bounded(host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verdicts, "INSTANCES_KEPT", 10)
    for number in range(50):
        mail = {**MAIL, "recipient": f"b@example{number}.org"}
        greylist.check(**mail)
        host.now += DELAY
        assert greylist.check(**mail, instance=f"i{number}").header is not None
    assert len(backend_of(greylist).decider.verdicts._headers) == 10


def test_header_text_is_configurable(host: LocalHost, greylist: Greylist) -> None:
    greylist.configure({"header": "%h held it for %s s"})
    greylist.check(**MAIL)
    host.now += DELAY
    assert greylist.check(**MAIL).header == "X-Greylist: node-1.example.org held it for 180 s"


@CHECK_METHODS
def test_training_mode_accepts_mail_instead_of_deferring_it(host: LocalHost, greylist: Greylist, how: str) -> None:
    greylist.configure({"training": True, "on_unavailable": "defer"})
    assert ask(greylist, how, **MAIL) == Verdict(action="pass", reason="new", seconds_left=180, training=True)
    host.now += DELAY - 1000
    assert ask(greylist, how, **MAIL) == Verdict(action="pass", reason="early", seconds_left=1, training=True)
    assert read_totals(host.tables["greylist"]) == {b"node-1\0\0": (2, 0, 0, 0)}
    host.now += 1000
    assert ask(greylist, how, **MAIL) == Verdict(action="pass", reason="waited", delayed_seconds=180)
    assert ask(greylist, how, **MAIL).reason == "known"
    host.failure = Unavailable("no quorum")
    assert ask(greylist, how, **MAIL) == Verdict(action="pass", reason="unavailable", degraded=True)
    host.failure = None
    greylist.configure({"training": False})
    new = {**MAIL, "sender": "c@example.net"}
    assert ask(greylist, how, **new).action == "defer"


# --- without the cluster


@CHECK_METHODS
@pytest.mark.parametrize("error", [Unavailable("no quorum"), OutcomeUnknown("who knows"), StorageFailed("disk")])
def test_check_returns_the_configured_fallback_when_the_cluster_is_unavailable(
    host: LocalHost, greylist: Greylist, how: str, error: RaftclusterError
) -> None:
    host.failure = error
    assert ask(greylist, how, **MAIL) == Verdict(action="pass", reason=error.code, degraded=True)
    host.failure = None
    greylist.configure({"on_unavailable": "defer", "text": "Wait %s s"})
    host.failure = error
    assert ask(greylist, how, **MAIL) == Verdict(
        action="defer", reason=error.code, seconds_left=180, degraded=True, text="Wait 180 s"
    )
    host.failure = None
    assert greylist.stats()["degraded"] == {"pass": 1, "defer": 1}
    assert greylist.stats()["records"] == 0
    assert greylist.explain(**MAIL)["degraded_here"] == 2


@CHECK_METHODS
def test_closed_node_returns_degraded_verdicts(host: LocalHost, greylist: Greylist, how: str) -> None:
    host.failure = Unavailable("the node is closed")
    assert ask(greylist, how, **MAIL).degraded


@CHECK_METHODS
def test_check_raises_if_the_node_refuses_the_request(host: LocalHost, greylist: Greylist, how: str) -> None:
    host.failure = Refusal("the caller may not use this node")
    with pytest.raises(Refusal):
        ask(greylist, how, **MAIL)


@pytest.mark.parametrize("how", ["check", "acheck"])
def test_check_returns_a_degraded_verdict_when_the_node_hangs(
    host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    greylist.configure({"on_unavailable": "defer"})
    monkeypatch.setattr(host, "submit", lambda *_, **__: None)
    monkeypatch.setattr("raftcluster.mail.greylist.stages.overdue.GRACE_SECONDS", 0.0)
    verdict = ask(greylist, how, **MAIL, deadline=0.01)
    assert (verdict.action, verdict.reason, verdict.degraded) == ("defer", OutcomeUnknown("").code, True)


def test_blocking_check_on_the_raft_thread_is_rejected(host: LocalHost) -> None:
    with pytest.raises(Rejected, match="must not wait"):
        make_greylist(host, is_tick_thread=lambda: True).check(**MAIL)
    assert host.proposals == 0


def test_number_of_triplets_tracked_during_an_outage_is_limited(
    host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcluster.mail.greylist.stages.degraded_counts.DEGRADED_KEPT", 10)
    host.failure = Unavailable("no quorum")
    for number in range(50):
        greylist.check(**{**MAIL, "recipient": f"b{number}x@example.org"})
    assert greylist.explain(MAIL["client"], MAIL["sender"], "b49x@example.org")["degraded_here"] == 1
    assert len(backend_of(greylist).degraded._by_triplet) == 10


# --- `ack = early`, of earlier versions


def test_legacy_early_ack_setting_has_no_effect(host: LocalHost, greylist: Greylist) -> None:
    greylist.configure({"ack": "early"})
    assert greylist.settings().ack == "early"
    assert greylist.check(**MAIL).reason == "new"
    host.now += DELAY
    assert greylist.check(**MAIL).reason == "waited"
    assert read_totals(host.tables["greylist"]) == {b"node-1\0\0": (1, 1, 1, 0)}
    assert greylist.stats()["early"] == 0


def test_check_command_from_an_older_version_counts_as_a_deferral(host: LocalHost, greylist: Greylist) -> None:
    """Nodes of earlier versions send such checks: the first pass, and its header, are left for the next attempt."""
    request = CheckRequest(host.id, b"node-1\0\0", SettingsRevision(0, {}), Mail(*MAIL_FIELDS), None)
    flags = request.command[HEAD.size - 1] | ANSWERED
    answered = request.command[: HEAD.size - 1] + bytes([flags]) + request.command[HEAD.size :]
    host.propose("greylist", answered)
    host.now += DELAY
    host.propose("greylist", answered)
    assert read_totals(host.tables["greylist"]) == {b"node-1\0\0": (2, 0, 0, 0)}
    assert [greylist.check(**MAIL).reason for _ in range(2)] == ["waited", "known"]
    host.propose("greylist", answered)
    assert greylist.check(**MAIL).reason == "known"


# --- settings


@CHECK_METHODS
def test_check_uses_settings_changed_by_another_node(host: LocalHost, how: str) -> None:
    here, there = make_greylist(host), make_greylist(host)
    ask(here, how, **MAIL)
    there.configure({"network4": 32, "delay": 300})
    neighbour = ask(here, how, **{**MAIL, "client": "192.0.2.8"})
    assert (neighbour.reason, neighbour.seconds_left) == ("new", 300)
    proposals = host.proposals
    ask(here, how, **{**MAIL, "client": "192.0.2.8"})
    assert host.proposals == proposals + 1, "the new ones are known now"
    assert backend_of(here).known_settings.delay == 300


def test_repeated_check_is_idempotent_across_a_settings_change(host: LocalHost) -> None:
    here, there = make_greylist(host), make_greylist(host)
    here.check(**MAIL)
    host.now += DELAY
    first = here.check(**MAIL, instance="4711.1")
    assert first.reason == "waited"
    there.configure({"network4": 32})
    assert here.check(**MAIL, instance="4711.1") == first
    other = here.check(**{**MAIL, "recipient": "c@example.org"}, instance="4711.1")
    host.now += 5
    assert here.check(**{**MAIL, "recipient": "c@example.org"}, instance="4711.1") == other
    assert sum(map(sum, read_totals(host.tables["greylist"]).values())) == 4  # 2 deferred, 1 passed, it the first time


def test_settings_can_be_read_and_changed(greylist: Greylist) -> None:
    assert greylist.settings() == backend_of(greylist).known_settings == Settings()
    assert greylist.settings_revision() == 0
    assert greylist.configure({"delay": 240}, author="me", reason="slow", expect_revision=0) == 1
    assert greylist.settings(consistency="linearizable") == Settings(delay=240)
    assert greylist.settings_revision() == 1
    (entry,) = greylist.settings_history()
    assert (entry["revision"], entry["changes"], entry["author"], entry["reason"]) == (1, {"delay": 240}, "me", "slow")
    with pytest.raises(Rejected, match="no setting was named"):
        greylist.configure({})


def test_short_delay_can_be_set_at_any_time_with_a_warning(host: LocalHost, caplog: pytest.LogCaptureFixture) -> None:
    greylist = make_greylist(host)
    greylist.configure({"delay": 5})
    assert greylist.settings().warnings() == [SHORT_DELAY] == caplog.messages
    greylist.configure({"delay": None, "lab": False})
    greylist.check(**MAIL)
    for changes in ({"delay": 0}, {"delay": 5, "window": 4}):
        with pytest.raises(Rejected, match=r"delay (of 0|takes)|window of 4"):
            greylist.configure(changes)
    greylist.configure({"delay": 5})
    assert greylist.settings().delay == 5


def test_privacy_mode_does_not_replicate_addresses(host: LocalHost, greylist: Greylist) -> None:
    greylist.configure({"privacy": True})
    greylist.check(**MAIL)
    assert b"@example" not in host.tables["greylist"].image()
    assert greylist.explain(**MAIL)["rule"] == "early"


# --- explain and stats


def test_explain_returns_the_details_of_a_decision(host: LocalHost, greylist: Greylist) -> None:
    before = host.tables["greylist"].image()
    assert greylist.explain(**MAIL)["rule"] == "new"
    assert host.tables["greylist"].image() == before
    began = host.now
    greylist.check(**MAIL)
    host.now += 60_500
    assert greylist.explain(client="192.0.2.9", sender="A@example.net", recipient="b@EXAMPLE.org") == {
        "spf": "",
        "action": "defer",
        "rule": "early",
        "text": "first seen 60 s ago, which is less than the delay of 180 s",
        "seconds_left": 120,
        "reply": "Greylisted, retry in 120 s",
        "passes_at_ms": host.now + 119_500,
        "key": "60f8c2d327e0326b92d55b72882a61d2",
        "pool": None,
        "network": "192.0.2.0/24",
        "sender": "a@example.net",
        "recipient": "b@example.org",
        "first_seen_ms": began,
        "last_seen_ms": began,
        "expires_ms": began + WINDOW,
        "seen_by": [{"node": "node-1", "deferred": 1, "passed": 0}],
        "lists": "",
        "client": {"allowed": False, "passes": 0, "needed": 5, "served": 0, "expires_ms": None},
        "cluster_time_ms": host.now,
        "delay_seconds": 180,
        "window_seconds": 172_800,
        "life_seconds": 3_110_400,
        "settings_revision": 0,
        "degraded_here": 0,
        "alone_first_seen_ms": None,
    }
    host.now = began + DELAY
    assert greylist.explain(**MAIL)["rule"] == "waited"
    greylist.check(**MAIL)
    assert greylist.explain(**MAIL)["rule"] == "known"
    host.now += LIFE
    assert greylist.explain(**MAIL)["rule"] == "new"
    assert greylist.explain(**MAIL)["seen_by"] == []


def test_explain_predicts_the_verdict(host: LocalHost, greylist: Greylist) -> None:
    for pause in (0, 1, DELAY - 2, 1, 1, WINDOW, LIFE - 1, LIFE):
        host.now += pause
        explanation = greylist.explain(**MAIL)
        verdict = greylist.check(**MAIL)
        actual = (verdict.action, verdict.reason, verdict.seconds_left)
        assert actual == (explanation["action"], explanation["rule"], explanation["seconds_left"])


def test_stats_include_record_client_and_verdict_counts(host: LocalHost, greylist: Greylist) -> None:
    greylist.check(**MAIL)
    host.now += DELAY
    greylist.check(**MAIL)
    greylist.check(**MAIL)
    assert greylist.stats() == {
        "records": 1,
        "clients": 1,
        "allowed_clients": 0,
        "nodes": {"node-1": {"deferred": 1, "passed": 2, "first_passes": 1, "client_passes": 0}},
        "early": 0,
        "degraded": {"pass": 0, "defer": 0},
        "unshared": {"pass": 0, "defer": 0},
        "alone": 0,
        "exempt": {},
    }
