"""A message for the quarantine, which every version is to hand back byte for byte."""

import smtplib

from raftcluster import Node

SENDER = "sender@example.net"
RECIPIENTS = ["anna@example.org", "bert@example.org"]


def message(subject: str) -> bytes:
    """Return a message with a folded header, leading dots, a trailing blank, and bytes that are no UTF-8."""
    head = f"From: {SENDER}\r\nSubject: {subject}\r\nX-Folded: one\r\n\ttwo\r\n\r\n"
    return head.encode() + b".\r\n..a dot \r\nGr\xc3\xbc\xc3\x9fe \xff\r\n\r\n" + b"a long body\r\n" * 10_000


def port_of(node: Node) -> int:
    """Return the port at which this node's quarantine takes mail."""
    return int(node.status()["quarantine"]["address"].rpartition(":")[2])


def hold(port: int, subject: str) -> None:
    """Hand the message to the quarantine at this port of the loopback, as Postfix does."""
    with smtplib.LMTP("127.0.0.1", port, local_hostname="mx.example.org", timeout=60) as lmtp:
        lmtp.sendmail(SENDER, RECIPIENTS, message(subject), mail_options=["BODY=8BITMIME"])
        for _ in RECIPIENTS[1:]:  # LMTP answers once for each recipient.
            assert lmtp.getreply()[0] == 250


def on_the_wire(subject: str) -> bytes:
    """Return the message as an SMTP server gets it after DATA."""
    return message(subject).replace(b"\r\n.", b"\r\n..") + b".\r\n"
