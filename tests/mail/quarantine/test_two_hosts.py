"""When one of two hosts fails, the other behaves as docs/cluster/members.md describes."""

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.internal import limits
from raftcluster.lifecycle.forming import empty_host
from raftcluster.mail.greylist.extension import NEW_SENDERS_PASS
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.remote import CALLS
from raftcluster.mail.quarantine.rules import AlreadyDelivered, Claimed, DeliveryFailed, NoSuchRecipient
from tests.mail.quarantine.roster_hosts import Hosts
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.smtp_server import SmtpServer

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Iterator[Hosts]:
    caplog.set_level(logging.INFO, "raftcluster.forming")
    monkeypatch.setattr(limits, "FORMING_SECONDS", 0.2)
    monkeypatch.setattr(empty_host, "FORMING_RETRY_SECONDS", 0.2)
    monkeypatch.setattr(limits, "JOIN_BURST", 10_000)
    with SmtpServer() as postfix:
        two = Hosts(tmp_path, postfix, ("mx1", "mx2"))
        try:
            for name in two.names:
                two.start(name)
            two.wait_until_all_are_ready()
            yield two
        finally:
            for name in list(two.services):
                two.stop(name)


def hold(hosts: Hosts) -> str:
    """Hold a message for three recipients, and return its id when both hosts have its file."""
    envelope = Envelope("a@example.net")
    for name in ("ann", "bob", "cleo"):
        envelope.rcpt(f"{name}@example.org")
    keepers = [hosts.node(name)._mail.quarantine.held_mail for name in hosts.names]
    assert keepers[0] is not None
    message_id = keepers[0].hold(envelope, b"Subject: urgent\r\n\r\nbody\r\n")
    eventually(lambda: all(each and message_id in each.store for each in keepers), what="both hosts have the message")
    return message_id


def start_alone(hosts: Hosts, name: str) -> None:
    hosts.start(name)
    eventually(lambda: run(hosts.folder / name, "quarantine", "list").returncode == 0, what=f"{name} answers")


def audited_actions(hosts: Hosts, name: str) -> list[tuple[str, str]]:
    """Return the audited acts on held messages with their recipients, the oldest first."""
    audited = [each for each in hosts.node(name).audit() if each.log == "quarantine"]
    return [(each.action, each.subject.split()[-1].partition("@")[0]) for each in reversed(audited)]


def test_two_host_cluster_falls_back_to_local_greylisting_by_default(
    hosts: Hosts, caplog: pytest.LogCaptureFixture
) -> None:
    node = hosts.node("mx1")
    assert node.greylist.settings().on_unavailable == "local"
    assert sum("two hosts: if one host fails" in each.getMessage() for each in caplog.get_records("setup")) == 2
    assert "if one host fails, the other" in run(hosts.folder / "mx1", "status").stdout
    assert NEW_SENDERS_PASS not in node.status()["warnings"]

    node.greylist.configure({"on_unavailable": None})
    eventually(lambda: NEW_SENDERS_PASS in node.status()["warnings"], what="the status names the setting")
    node.greylist.configure({"on_unavailable": "pass"})
    eventually(lambda: NEW_SENDERS_PASS not in node.status()["warnings"], what="an operator's choice is accepted")

    hosts.fail("mx1")
    hosts.start("mx1")
    hosts.wait_until_all_are_ready()
    assert hosts.node("mx1").greylist.settings(consistency="linearizable").on_unavailable == "pass"


def test_message_released_without_a_quorum_is_not_delivered_twice(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    message_id = hold(hosts)
    path = hosts.folder / "mx1"
    hosts.fail("mx2")
    monkeypatch.setattr("raftcluster.mail.quarantine.release.QUORUM_SECONDS", 0.2)
    quarantine = hosts.node("mx1").quarantine
    with pytest.raises(Unavailable, match=f"raftcluster quarantine release {message_id} 1 --alone"):
        quarantine.release(message_id, 1, deadline=0.2)
    assert run(path, "quarantine", "release", message_id, "--alone").returncode == 2
    with pytest.raises(NoSuchRecipient):
        quarantine.release_alone(message_id, 70_000)
    hosts.postfix.answers["RCPT"] = "450 later"
    with pytest.raises(DeliveryFailed):
        quarantine.release_alone(message_id, 1)
    del hosts.postfix.answers["RCPT"]
    assert hosts.postfix.taken == []

    done = run(path, "quarantine", "release", message_id, "1", "--alone")
    assert "handed to Postfix for ann@example.org: released alone at " in done.stdout
    hosts.postfix.answers["."] = ""
    with pytest.raises(OutcomeUnknown):
        quarantine.release_alone(message_id, 2)
    del hosts.postfix.answers["."]

    hosts.fail("mx1")
    start_alone(hosts, "mx1")
    quarantine = hosts.node("mx1").quarantine
    assert [each.state for each in quarantine.show(message_id).recipients] == ["delivered", "held", "held"]
    assert "only mx1 knows of: 2" in run(path, "status").stdout
    assert "--again" in run(path, "quarantine", "release", message_id, "1", "--alone").stderr
    with pytest.raises(AlreadyDelivered, match="not known whether"):
        quarantine.release_alone(message_id, 2)

    hosts.start("mx2")
    hosts.wait_until_all_are_ready()
    with pytest.raises((AlreadyDelivered, Claimed)):
        quarantine.release(message_id, 1)
    wanted = [("claimed", "ann"), ("delivered", "ann"), ("claimed", "bob"), ("failed", "bob")]
    eventually(lambda: audited_actions(hosts, "mx2") == wanted, what="the other host has the acts")
    with pytest.raises(AlreadyDelivered):
        hosts.node("mx2").quarantine.release(message_id, 1)
    assert len(hosts.postfix.taken) == 2
    eventually(lambda: hosts.node("mx1").status()["warnings"] == [], what="nothing is left to record")

    monkeypatch.setattr("raftcluster.mail.quarantine.release.QUORUM_SECONDS", 30.0)
    assert quarantine.release_alone(message_id, 3).detail == "250 2.0.0 taken"


def test_message_released_on_two_isolated_hosts_is_delivered_twice(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    message_id = hold(hosts)
    monkeypatch.setattr("raftcluster.mail.quarantine.release.QUORUM_SECONDS", 0.2)
    hosts.fail("mx2")
    hosts.node("mx1").quarantine.release_alone(message_id, 1, author="ann")
    hosts.fail("mx1")
    start_alone(hosts, "mx2")
    hosts.node("mx2").quarantine.release_alone(message_id, 1, author="bob")
    hosts.start("mx1")
    hosts.wait_until_all_are_ready()
    eventually(
        lambda: audited_actions(hosts, "mx1").count(("delivered", "ann")) == 2, what="both releases are recorded"
    )
    eventually(lambda: hosts.node("mx1").quarantine.show(message_id).recipients[0].deliveries == 2, what="both count")
    assert len(hosts.postfix.taken) == 2


def test_unprivileged_callers_cannot_release_mail_without_a_quorum() -> None:
    (call,) = (each for each in CALLS if each.name == "quarantine.release_alone")
    assert not call.workers
    assert not call.is_open_to("change")


def test_release_without_a_quorum_is_recorded_after_recovery(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    message_id = hold(hosts)
    path = hosts.folder / "mx1"
    monkeypatch.setattr("raftcluster.mail.quarantine.release.QUORUM_SECONDS", 0.2)
    hosts.fail("mx2")
    hosts.node("mx1").quarantine.release_alone(message_id, 1)
    eventually(lambda: not hosts.node("mx1")._mesh.links(), what="the link has ended")
    assert "for other cases, see" in run(path, "members", "remove", "mx2").stderr
    hosts.fail("mx1")
    recovered = run(path, "recover", "--confirm", "mail")
    assert recovered.returncode == 0, recovered.stderr
    start_alone(hosts, "mx1")
    eventually(
        lambda: audited_actions(hosts, "mx1") == [("claimed", "ann"), ("delivered", "ann")], what="the act is recorded"
    )
    assert len(hosts.postfix.taken) == 1
