"""Repeated releases and exports of a held message, on a real node."""

import base64
import hashlib
import io
import json
import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from raftcluster import Worker
from raftcluster.assembly.client import Client
from raftcluster.errors import Refusal, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.remote import CALLS
from raftcluster.mail.quarantine.rules import DeliveryFailed, UnknownMessage
from tests.mail.quarantine.single_host import MESSAGE, Host, failing
from tests.support.commands import run

pytestmark = pytest.mark.usefixtures("real_nodes")


def audited_actions(host: Host) -> list[str]:
    """Return the audited actions on held messages, oldest first."""
    return [each.action for each in host.node.audit() if each.log == "quarantine"][::-1]


@pytest.mark.slow
def test_releasing_a_message_twice_requires_an_explicit_flag(host: Host) -> None:
    message_id = host.hold()
    first = run(host.path, "quarantine", "release", message_id, "1", "--again")
    assert first.stdout == "handed to Postfix for ann@example.org: 250 2.0.0 taken\n"
    assert "handed to Postfix" in run(host.path, "quarantine", "show", message_id).stdout
    refused = run(host.path, "quarantine", "release", message_id, "1")
    assert refused.returncode == 4
    assert "handed to Postfix" in refused.stderr
    assert "--again" in refused.stderr
    assert len(host.server.taken) == 1

    second = json.loads(run(host.path, "quarantine", "release", message_id, "1", "--again", "--json").stdout)
    assert (second["state"], second["deliveries"]) == ("delivered", 2)
    assert len(host.server.taken) == 2
    assert host.node.quarantine.list().messages[0].delivered == 1
    assert audited_actions(host) == ["claimed", "delivered", "reopened", "claimed", "delivered"]

    host.server.answers["RCPT"] = "450 later"
    with pytest.raises(DeliveryFailed):
        host.node.quarantine.release(message_id, 1, again=True)
    assert host.node.quarantine.list().messages[0].delivered == 0
    del host.server.answers["RCPT"]
    assert host.node.quarantine.release(message_id, 1).deliveries == 3
    assert run(host.path, "verify").returncode == 0


@pytest.mark.nightly
@pytest.mark.slow
def test_export_of_a_large_message_is_byte_exact_and_audited(host: Host) -> None:
    message = b"X-Spam: Yes\r\n" + MESSAGE + b"\xff\0" * (2 * limits.FRAME_BYTES) + b"\r\n"
    message_id = host.hold(message)
    command = [
        str(Path(sys.executable).with_name("raftcluster")),
        "-C",
        str(host.path),
        "quarantine",
        "export",
        message_id,
    ]
    assert subprocess.run(command, check=True, capture_output=True).stdout == message
    assert audited_actions(host) == ["exported"]
    as_json = json.loads(run(host.path, "quarantine", "export", message_id, "--json").stdout)
    assert base64.b64decode(as_json["base64"]) == message

    terminal, its_end = pty.openpty()
    at_a_terminal = subprocess.run(command, check=False, stdout=its_end, stderr=subprocess.PIPE, text=True, timeout=60)
    os.close(its_end)
    os.close(terminal)
    assert "refusing to write a message to a terminal" in at_a_terminal.stderr
    assert audited_actions(host) == ["exported", "exported"]


def test_export_fails_if_it_cannot_be_audited(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    message_id = host.hold()
    client = Client(host.path / "control.sock")
    with pytest.raises(UnknownMessage):
        client.quarantine.export("00" * 16)
    with pytest.raises(Rejected, match="not a message id"):
        client.quarantine.export("7")
    monkeypatch.setattr("raftcluster.mail.quarantine.api.propose", failing(Unavailable("no quorum")))
    with pytest.raises(Unavailable):
        client.quarantine.export(message_id)
    assert audited_actions(host) == []


def test_export_is_denied_to_unprivileged_callers() -> None:
    (call,) = (each for each in CALLS if each.name == "quarantine.export")
    assert not call.workers
    assert not call.is_open_to("change")


@pytest.mark.slow
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_truncated_export_fails_with_a_clear_error(host, tmp_path, monkeypatch, unbuffered):
    monkeypatch.setenv("PYTHONUNBUFFERED", unbuffered)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    message_id = host.hold(MESSAGE + b"text\r\n" * 50_000)
    command = [
        str(Path(sys.executable).with_name("raftcluster")),
        "-C",
        str(host.path),
        "quarantine",
        "export",
        message_id,
    ]
    with (tmp_path / "message.eml").open("wb") as file:
        done = subprocess.run(["prlimit", "--fsize=65536", *command], stdout=file, stderr=subprocess.PIPE, text=True)
    assert done.returncode == 4
    assert done.stderr.startswith("error: only 65536 of ")


@pytest.mark.slow
def test_node_that_stores_messages_refuses_every_capture(host, tmp_path):
    host.start(workers=tmp_path / "workers.sock")
    held = host.hold()
    envelope = Envelope("a@example.net")
    envelope.rcpt("eve@elsewhere.example")
    about = {"digest": hashlib.sha256(MESSAGE).digest(), "size": len(MESSAGE)}
    with Worker(tmp_path / "workers.sock") as worker:
        quarantine = worker.quarantine
        for handle in (host.node, worker):
            # The first would send held mail to another address, and the others could never be released.
            for reference in (held, quarantine.new_id(), "spool/1"):
                with pytest.raises(Refusal, match="only the messages that it stores itself"):
                    handle.quarantine.capture(envelope, reference=reference, **about)
        assert host.listed() == [held]

        # A program with a store of its own may use ids as references.
        host.node.quarantine.attach(b"k" * 32, lambda reference: io.BytesIO(MESSAGE), lambda *_: "250 taken")
        own = quarantine.new_id()
        quarantine.capture(envelope, reference=own, id=own, **about)
        assert quarantine.release(own, 1).state == "delivered"
