"""A full quarantine on a real node: the alarm, its remedies, and bulk release and discard."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcluster.errors import Rejected
from tests.mail.quarantine.single_host import ANN, BOB, MESSAGE, Host, send
from tests.support.commands import run
from tests.support.helpers import eventually
from tests.support.smtp_server import SmtpServer

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

REFUSED = ["451 4.3.0 temporary failure, try again later"]


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with SmtpServer() as server:
        host = Host(tmp_path / "mx1", server)
        with host.running:
            host.start(quarantine_size=len(MESSAGE) * 11 // 2)
            yield host


def alarm(host: Host) -> str:
    return host.node.status()["alarms"].get("quarantine-full", "")


def run_suggested_command(host: Host) -> None:
    """Run the command that the alarm names."""
    command = eventually(lambda: alarm(host), what="the alarm").split("`")[1].split()
    assert run(host.path, *command[1:]).returncode == 0


def offer(host: Host, sender: str) -> list[str]:
    with host.lmtp() as client:
        return send(client, MESSAGE, sender, ANN)


def test_suggested_command_clears_the_alarm_for_a_full_quarantine(host: Host, caplog: pytest.LogCaptureFixture) -> None:
    done = run(host.path, "quarantine", "settings", "messages=1", "retention=2W", "--reason", "a trial")
    assert done.stdout.split() == ["retention", "14d", "messages", "1", "when_full", "wait"]
    oldest = host.hold()
    assert offer(host, "<b@example.net>") == REFUSED
    assert offer(host, "<b@example.net>") == REFUSED
    assert caplog.text.count("not held: 451 4.3.0 the quarantine is full: 1 messages") == 1
    run_suggested_command(host)
    host.hold(MESSAGE, "<b@example.net>", ANN)
    eventually(lambda: not alarm(host), what="the alarm ends")

    for sender in "cde":
        host.hold(MESSAGE, f"<{sender}@example.net>")
    assert offer(host, "<f@example.net>") == REFUSED
    run_suggested_command(host)
    host.hold(MESSAGE, "<f@example.net>", ANN)
    eventually(lambda: not alarm(host), what="the alarm ends")
    assert len(host.listed()) == 5
    assert oldest not in host.listed()
    assert offer(host, "<g@example.net>")[0].startswith("250")

    audited = [(each.action, each.subject) for each in host.node.audit() if each.log == "quarantine"]
    assert audited[1:] == [
        ("evicted", f"1 up to {oldest}"),
        ("settings", "when_full=evict"),
        ("settings", "messages=1000000"),
        ("settings", "messages=1 retention=14d"),
    ]
    eventually(lambda: "have given way at the host's size limit" in run(host.path, "events").stdout, what="the event")

    held = host.listed()
    with host.lmtp() as client:
        assert send(client, MESSAGE * 6, "<h@example.net>", ANN) == REFUSED
    assert host.listed() == held, "nothing gives way to a message that can never fit"
    assert "the oldest 3 messages" in run(host.path, "quarantine", "settings", "messages=2").stderr
    done = run(host.path, "quarantine", "settings", "when_full=Evict", "--if-needed", "--json")
    assert json.loads(done.stdout) == {
        "retention": 14 * 86_400,
        "messages": 1_000_000,
        "when_full": "evict",
        "changed": False,
    }


def test_bulk_release_and_discard_proceed_after_confirmation(host: Host) -> None:
    shared = host.hold(MESSAGE, "<a@example.net>", ANN, BOB)
    infected = host.hold(b"X-Virus-Status: Infected\r\n\r\n", "<a@example.net>", ANN)
    others = [host.hold(MESSAGE, f"<{name}@example.com>", "<joann@example.org>") for name in "bc"]

    for command in ("release", "discard"):
        for bad in ([], ["--sender", "", "--before", "0"], [shared, "--sender", "a@example.net"]):
            assert run(host.path, "quarantine", command, *bad, "--yes").returncode == 2
        assert "whole address" in run(host.path, "quarantine", command, "--recipient", "ann", "--yes").stderr
        for answer in ("", "n\n"):
            done = run(host.path, "quarantine", command, "--sender", "@example.com", given=answer)
            assert done.returncode == Rejected.exit_code
            assert f"would {command} 2 messages" in done.stderr
    assert len(host.listed()) == 4
    assert host.server.taken == []

    done = run(host.path, "quarantine", "release", "--recipient", "ann@example.org", given="y\n")
    assert "left out as malware" in done.stderr
    assert [each.commands[2] for each in host.server.taken] == [f"RCPT TO:{ANN}".encode()]
    done = run(host.path, "quarantine", "release", infected, others[0], "0" * 32, "--yes", "--json")
    assert done.returncode == Rejected.exit_code
    assert [each["outcome"] for each in json.loads(done.stdout)["outcomes"]] == ["malware", "delivered", "failed"]

    done = run(host.path, "quarantine", "discard", "--recipient", "ann@example.org", "--yes", "--json")
    assert json.loads(done.stdout) == {"discarded": 1, "claimed": [], "shared": 1}
    assert run(host.path, "quarantine", "discard", "--before", "1h").stdout == "discarded 0 messages\n"
    assert run(host.path, "quarantine", "discard", *others, "--yes").stdout == "discarded 2 messages\n"
    assert host.listed() == [shared]


def test_release_and_discard_do_nothing_with_invalid_arguments(host: Host) -> None:
    held = host.hold(MESSAGE, "<a@example.net>", ANN, BOB, "<carl@example.org>")

    done = run(host.path, "quarantine", "release", held, "1", "2", "--yes")
    assert done.returncode == Rejected.exit_code
    assert "give one ID and one NUMBER" in done.stderr
    assert host.server.taken == []

    done = run(host.path, "quarantine", "discard", held, held[:8])
    assert f"'{held[:8]}' is not a message id" in done.stderr
    assert "Continue?" not in done.stderr
    assert host.listed() == [held]


def test_command_that_matches_no_message_prints_a_hint(host: Host) -> None:
    held = host.hold(b"From: billing@supplier.example\r\n\r\n", "<bounces@example.net>", ANN)
    for command in ("release", "discard"):
        done = run(host.path, "quarantine", command, "--sender", "billing@supplier.example", "--yes")
        assert done.returncode == 0
        assert "only the envelope is searched" in done.stderr

    assert "--again" not in run(host.path, "quarantine", "release", held, "--yes").stderr
    for selection in ([held], ["--sender", "bounces@example.net"]):
        assert "--again" in run(host.path, "quarantine", "release", *selection, "--yes").stderr
    assert len(host.server.taken) == 1


def test_full_disk_alarm_clears_without_new_mail(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("raftcluster.mail.quarantine.store.QUARANTINE_RESERVE_BYTES", 1 << 62)
        assert offer(host, "<b@example.net>") == REFUSED
        eventually(lambda: "free disk space" in alarm(host), what="the alarm")
    eventually(lambda: not alarm(host), what="the alarm ends")
