"""A small SMTP server that records every line verbatim, and sends configurable replies."""

import asyncio
import smtplib
from collections.abc import Callable
from dataclasses import dataclass, field

from raftcluster.internal.waiting.aio import LoopThread

EXTENSIONS = ("SIZE", "DSN", "8BITMIME", "SMTPUTF8")


@dataclass
class Session:
    """One connection."""

    commands: list[bytes] = field(default_factory=list)
    """The command lines, without line endings."""
    data: bytes = b""
    """The raw bytes that followed DATA, including the final dot."""


class SmtpServer:
    """An SMTP server on a port of the loopback, to be used as a context manager.

    `answers` maps the beginning of a command ("RCPT", or "." for the end of the message) to the reply; "" hangs up
    instead. `before` maps it to a function that is called before the reply.
    """

    def __init__(self, *extensions: str) -> None:
        self.extensions = extensions or EXTENSIONS
        self.answers: dict[str, str] = {}
        self.sessions: list[Session] = []
        self.before: dict[str, Callable[[], object]] = {}
        self._thread = LoopThread("smtp-server")
        self._server = self._thread.run(asyncio.start_server(self._serve, "127.0.0.1", 0))
        self.port: int = self._server.sockets[0].getsockname()[1]

    def connect(self) -> smtplib.SMTP:
        """Open a client connection. This can be passed to `SmtpDelivery`."""
        return smtplib.SMTP("127.0.0.1", self.port, local_hostname="client.test", timeout=60)

    @property
    def taken(self) -> list[Session]:
        """The sessions whose message was received completely."""
        return [each for each in self.sessions if each.data.endswith(b"\r\n.\r\n")]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        session = Session()
        self.sessions.append(session)
        try:
            writer.write(b"220 test\r\n")
            while line := await reader.readline():
                session.commands.append(line.removesuffix(b"\r\n"))
                verb = line.split()[0].decode().upper()
                await asyncio.to_thread(self.before.get(verb, _nothing))
                if verb == "EHLO":
                    reply = "\r\n".join(f"250-{each}" for each in ("test", *self.extensions)) + "\r\n250 HELP"
                elif verb == "DATA":
                    reply = self.answers.get(verb, "354 go on")
                    if reply.startswith("354"):
                        writer.write(reply.encode() + b"\r\n")
                        while not session.data.endswith(b"\r\n.\r\n") and (line := await reader.readline()):
                            session.data += line
                        if not line:
                            return
                        await asyncio.to_thread(self.before.get(".", _nothing))
                        reply = self.answers.get(".", "250 2.0.0 taken")
                else:
                    reply = self.answers.get(verb, "250 fine" if verb != "QUIT" else "221 bye")
                if not reply:
                    return
                writer.write(reply.encode() + b"\r\n")
                await writer.drain()
        except OSError:
            return
        finally:
            writer.close()

    def __enter__(self) -> SmtpServer:
        return self

    def __exit__(self, *_: object) -> None:
        self._thread.run(self._close())
        self._thread.close()

    async def _close(self) -> None:
        self._server.close()


def _nothing() -> None:
    """The default hook for commands that are not in `before`."""
