"""Helpers for tests that hold mail on a real node, back it up and restore it."""

import os
from pathlib import Path
from typing import Any

from raftcluster import Node
from raftcluster.mail.quarantine.envelope import Envelope
from tests.support.clusters import join_with_retries
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports

HOLDING: dict[str, Any] = {"quarantine": ("127.0.0.1", 0), "nameservers": "none"}


def address() -> tuple[str, int]:
    return ("127.0.0.1", *free_ports(1))


def message(subject: str, lines: int = 1) -> bytes:
    body = b"".join(b"\xe4 %s\r\n" % os.urandom(30).hex().encode() for _ in range(lines))
    return f"Subject: {subject}\r\n\r\n".encode() + body


def hold(node: Node, content: bytes) -> str:
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    assert node._mail.quarantine.held_mail is not None
    return node._mail.quarantine.held_mail.hold(envelope, content)


def file_of(node: Node, message_id: str) -> Path:
    return node._directory.path / "quarantine" / message_id


def restore(directory: Path, file: Path) -> str:
    """Restore with the command, and return its warnings."""
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    done = run(directory, "restore", str(file), "--node", "new", "--listen", listen, "--no-firewall")
    assert done.returncode == 0, done.stderr
    return done.stderr


def add_voter(host: Path) -> None:
    partner = host.with_name("mx2")
    with Node.open(host, **HOLDING) as node:
        own = node.members.get(node.id)
        join_with_retries(
            partner, address=(own.host, own.port), token=str(node.members.invite("mx2")), node="mx2", listen=address()
        )
        with Node.open(partner):
            eventually(lambda: node.members.get("mx2").role == "voter")
            node.close()
