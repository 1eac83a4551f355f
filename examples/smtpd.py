"""An SMTP server of one's own (aiosmtpd) as a worker process: greylisting at RCPT, a maildir behind it.

python examples/smtpd.py SOCKET HOST:PORT MAILDIR

SOCKET is the node's worker socket (`serve --workers`). How large a message may be is a setting of the cluster:
`raftcluster config set smtpd/largest 1000000` is in force within a second, here and in all other workers.
"""

import asyncio
import sys
import threading
from collections.abc import Mapping
from mailbox import Maildir
from typing import Any
from uuid import uuid4

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import SMTP, Envelope, Session

from raftcluster import Worker

LARGEST_BYTES = 10_000_000


class Handler:
    """The hooks that aiosmtpd calls on its event loop."""

    def __init__(self, worker: Worker, maildir: Maildir) -> None:
        self._worker, self._maildir = worker, maildir
        self.largest = LARGEST_BYTES

    def configure(self, values: Mapping[str, Any], revision: int) -> None:
        """Take the cluster's settings, as soon as the node answers and after each change."""
        self.largest = values.get("smtpd/largest", LARGEST_BYTES)

    async def handle_exception(self, error: Exception) -> str:
        """Have the client try again after any error. aiosmtpd would answer 500, and the mail would bounce."""
        print(f"a command has failed: {error!r}", file=sys.stderr)
        return "451 4.3.0 Local error, try again later"

    async def handle_MAIL(  # noqa: N802 - aiosmtpd's name
        self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        """One more transaction."""
        envelope.mail_from, envelope.instance = address, uuid4().hex  # type: ignore[attr-defined]
        return "250 OK"

    async def handle_RCPT(  # noqa: N802 - aiosmtpd's name
        self, server: SMTP, session: Session, envelope: Envelope, address: str, options: list[str]
    ) -> str:
        """Take the recipient, or have the client come back."""
        verdict = await self._worker.greylist.acheck(
            client=session.peer[0],  # type: ignore[index]
            sender=envelope.mail_from or "",
            recipient=address,
            instance=envelope.instance,  # type: ignore[attr-defined]
            authenticated=bool(session.authenticated),
        )
        if verdict.action == "defer":
            return f"450 4.2.0 {verdict.text}"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: SMTP, session: Session, envelope: Envelope) -> str:  # noqa: N802
        """Keep the message."""
        content = envelope.content if isinstance(envelope.content, bytes) else b""
        if len(content) > self.largest:
            return f"552 5.3.4 at most {self.largest} bytes are taken here"
        await asyncio.to_thread(self._maildir.add, content)
        return "250 2.0.0 kept"


def main(socket: str, host: str, port: int, maildir: str) -> None:
    with Worker(socket) as worker:
        handler = Handler(worker, Maildir(maildir))
        worker.config.apply("smtpd/", handler.configure)
        controller = Controller(handler, host, port)
        controller.start()
        print(f"smtpd at {host}:{port}", flush=True)
        threading.Event().wait()


if __name__ == "__main__":
    where, _, number = sys.argv[2].rpartition(":")
    main(sys.argv[1], where, int(number), sys.argv[3])
