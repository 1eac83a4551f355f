"""Small servers in the place of the mailboxes, a virus scanner, three milters and another policy service.

Each filter leaves a header `X-Passed`. A mail's subject says which of them is to mark it.
"""

import re
import smtplib
import socketserver
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import BinaryIO, NamedTuple

from tests.e2e.mail_hosts.sites import site

Send = Callable[[bytes], object]
VIRUS = "PRETEND-VIRUS"


class Arrival(NamedTuple):
    """A mail that has reached its destination. The recipient of a bounce is the original sender."""

    port: int
    recipient: str
    passed: tuple[str, ...]


@contextmanager
def stand_ins() -> Iterator[dict[str, list[Arrival]]]:
    """Run them in this thread's network, and give what arrives, by its subject."""
    arrivals: dict[str, list[Arrival]] = {}

    def store(port: int, sender: str, recipients: list[str], text: str) -> None:
        passed = tuple(re.findall(r"^X-Passed: (.*?)\r", text.partition("\r\n\r\n")[0] + "\r", re.MULTILINE))
        subject = re.findall(r"^Subject: (\w+)", text, re.MULTILINE)[-1]
        arrivals.setdefault(subject, []).extend(Arrival(port, each, tuple(sorted(passed))) for each in recipients)

    talks = {
        site.SINK: partial(_smtp, partial(store, site.SINK), _has_mailbox),
        site.OTHER_SINK: partial(_smtp, partial(store, site.OTHER_SINK), _has_mailbox),
        site.SCANNER: partial(_smtp, _scan, bool),
        _port(site.SPAM_MILTER): partial(_milter, b"spam milter"),
        _port(site.SIGNING_MILTER): partial(_milter, b"signing milter"),
        _port(site.IDLE_MILTER): partial(_milter, b""),
        _port(site.OTHER_POLICY): _policy,
    }
    with ExitStack() as stack:
        for port, talk in talks.items():
            server = stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", port), partial(_serve, talk)))
            server.socket.listen(100)
            threading.Thread(target=server.serve_forever).start()
            stack.callback(server.shutdown)
        yield arrivals


def _port(address: str) -> int:
    return int(address.rpartition(":")[2])


def _serve(talk, connection, *_) -> None:
    with suppress(ConnectionError), connection.makefile("rb") as incoming:
        talk(incoming, connection.sendall)


def _has_mailbox(address: str) -> bool:
    return address in site.MAILBOXES or not address.endswith(f"@{site.DOMAIN}")


def _smtp(on_mail, is_known, incoming: BinaryIO, send: Send) -> None:
    send(b"220 stand-in\r\n")
    sender, recipients = "", []
    for line in map(bytes.decode, incoming):
        address = "".join(re.findall("<(.*?)>", line)[:1])
        reply = b"250 ok\r\n"
        if line.upper().startswith("MAIL"):
            sender, recipients = address, []
        elif line.upper().startswith("RCPT") and is_known(address):
            recipients.append(address)
        elif line.upper().startswith("RCPT"):
            reply = b"550 no such mailbox\r\n"
        elif line.upper().startswith("DATA"):
            send(b"354 go on\r\n")
            text = b""
            while (part := incoming.readline()) not in (b".\r\n", b""):
                text += part
            try:
                on_mail(sender, recipients, text.decode())
            except OSError:
                reply = b"451 Postfix has not taken it back\r\n"
        send(reply)


def _scan(sender: str, recipients: list[str], text: str) -> None:
    if VIRUS not in text:
        mark = "X-Spam-Flag: YES\r\n" if "for the content-filter" in text else ""
        with smtplib.SMTP("127.0.0.1", site.RETURN, f"scanner.{site.DOMAIN}", 30) as smtp:
            smtp.sendmail(sender, recipients, f"X-Passed: scanner\r\n{mark}{text}")


def _milter(name: bytes, incoming: BinaryIO, send: Send) -> None:
    is_spam = False
    while len(size := incoming.read(4)) == 4:
        packet = incoming.read(int.from_bytes(size))
        kind = packet[:1]
        answers = [] if kind in b"DAQK" else [b"c"]
        if kind == b"O":  # The options: version 6, and the right to add headers.
            answers = [b"O" + struct.pack("!III", 6, 1, 0)]
        elif packet.startswith(b"LSubject"):
            is_spam = name == b"spam milter" and b"for the milter" in packet
        elif kind == b"E" and name:
            answers = [b"hX-Passed\0%b\0" % name, *[b"hX-Spam\0Yes\0"] * is_spam, b"c"]
        send(b"".join(len(each).to_bytes(4) + each for each in answers))


def _policy(incoming: BinaryIO, send: Send) -> None:
    for line in incoming:
        if line == b"\n":
            send(b"action=DUNNO\n\n")
