"""An SMTP server of one's own (aiosmtpd) as a worker process: greylisting at RCPT, a maildir behind it.

python examples/smtpd.py SOCKET HOST:PORT MAILDIR

SOCKET is the node's worker socket (`serve --workers`). The gateway's `Settings` belong to the cluster:
`raftcluster config set smtpd/largest 1000000` is in force within a second, here and in all other workers.

The gateway may start before its node. Until it knows the cluster's settings, it has every client come back later, and
never works with defaults in their place. Afterwards it goes on with the settings that it knows if the node is down.
It needs aiosmtpd and msgspec.
"""

import asyncio
import sys
import threading
from collections.abc import Mapping
from mailbox import Maildir
from typing import Annotated, Any
from uuid import uuid4

import msgspec
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import SMTP, Envelope, Session

from raftcluster import Worker

TRY_AGAIN = "451 4.3.0 Local error, try again later"


class Settings(msgspec.Struct):
    """The keys below `smtpd/`. Every node refuses a value that does not fit its field."""

    largest: Annotated[int, msgspec.Meta(gt=0)] = 10_000_000
    """A message may have this many bytes."""


class Handler:
    """The hooks that aiosmtpd calls on its event loop."""

    def __init__(self, worker: Worker, maildir: Maildir) -> None:
        self._worker = worker
        self._maildir = maildir
        self._settings: Settings | None = None
        """This is None until the node has answered for the first time."""

    def configure(self, values: Mapping[str, Any], revision: int) -> None:
        """Take the cluster's settings, as soon as the node has them and after each change.

        `load` needs the node, so it is called here and not at the start. If it raises, the worker calls this function
        again. For a type that the cluster knows already, it needs no quorum.
        """
        self._settings = self._worker.config.load("smtpd", Settings)

    async def handle_exception(self, error: Exception) -> str:
        """Have the client try again after any error. aiosmtpd would answer 500, and the mail would bounce."""
        print(f"a command has failed: {error!r}", file=sys.stderr)
        return TRY_AGAIN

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
        settings = self._settings
        if settings is None:
            return TRY_AGAIN
        content = envelope.content if isinstance(envelope.content, bytes) else b""
        if len(content) > settings.largest:
            return f"552 5.3.4 at most {settings.largest} bytes are taken here"
        await asyncio.to_thread(self._maildir.add, content)
        return "250 2.0.0 kept"


def main(socket: str, host: str, port: int, maildir: str) -> None:
    # Mail that nobody decides is deferred, whatever the cluster's setting `on_unavailable` says.
    with Worker(socket, on_unavailable="defer") as worker:
        handler = Handler(worker, Maildir(maildir))
        worker.config.apply("smtpd/", handler.configure)
        controller = Controller(handler, host, port)
        controller.start()
        print(f"smtpd at {host}:{port}", flush=True)
        threading.Event().wait()


if __name__ == "__main__":
    where, _, number = sys.argv[2].rpartition(":")
    main(sys.argv[1], where, int(number), sys.argv[3])
