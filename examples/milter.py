"""A milter as a worker process: greylisting at RCPT, and a mark on suspicious messages.

python examples/milter.py SOCKET HOST:PORT

SOCKET is the node's worker socket (`serve --workers`), HOST:PORT is where Postfix finds the milter
(`smtpd_milters = inet:HOST:PORT`). Postfix routes marked mail into the quarantine: docs/mail/quarantine.md. The milter
protocol is spoken by kilter.protocol.
"""

import asyncio
import secrets
import sys
from collections.abc import AsyncIterator
from contextlib import closing

from kilter.protocol import messages as milter
from kilter.protocol.buffer import SimpleBuffer
from kilter.protocol.core import FilterMessage, FilterProtocol, MTAMessage

from raftcluster import RaftclusterError, Worker

SUSPICIOUS = "X-Suspicious-Attachment"
BUFFER_BYTES = 1 << 20


class Mail:
    """One SMTP connection."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._client, self._sender, self._instance = "127.0.0.1", b"", ""
        self._added: dict[str, str] = {}

    async def answers(self, event: MTAMessage) -> AsyncIterator[FilterMessage]:
        """The replies to the mail server."""
        match event:
            case milter.Negotiate():
                wanted = milter.ProtocolFlags.NO_HELO | milter.ProtocolFlags.NO_BODY
                yield milter.Negotiate(6, milter.ActionFlags.ADD_HEADERS, wanted & event.protocol_flags)
                return
            case milter.Connect() if event.address is not None:
                self._client = str(event.address)
            case milter.EnvelopeFrom():
                self._sender, self._instance, self._added = path(event.sender), secrets.token_hex(8), {}
            case milter.EnvelopeRecipient():
                yield await self._greylist(path(event.recipient))
                return
            case milter.Header() if event.name == SUSPICIOUS:
                self._added["X-Spam"] = "Yes"
            case milter.EndOfMessage():
                for name, text in self._added.items():
                    yield milter.AddHeader(name, text.encode())
                yield milter.Accept()
                return
        yield milter.Continue()

    async def _greylist(self, recipient: bytes) -> FilterMessage:
        """Return the reply to RCPT. After an error the client has to try again, so that no mail bounces."""
        try:
            verdict = await self._worker.greylist.acheck(
                client=self._client, sender=self._sender, recipient=recipient, instance=self._instance
            )
        except RaftclusterError as error:
            print(f"a check has failed: {error}", file=sys.stderr)
            return milter.ReplyCode(b"451 4.3.0 Local error, try again later\0")
        if verdict.action == "defer":
            return milter.ReplyCode(f"450 4.2.0 {verdict.text}\0".encode())
        if verdict.header:
            name, _, text = verdict.header.partition(": ")
            self._added[name] = text
        return milter.Continue()


def path(given: bytes | memoryview) -> bytes:
    """An address without its brackets."""
    return bytes(given).removeprefix(b"<").removesuffix(b">")


async def converse(mail: Mail, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """One connection of the mail server."""
    protocol, buffer = FilterProtocol(), SimpleBuffer(BUFFER_BYTES)
    with closing(writer):  # Also after an error, so that Postfix does not wait.
        while data := await reader.read(buffer.available):
            buffer[:] = data
            for event in protocol.read_from(buffer):
                if isinstance(event, milter.Close):
                    break
                async for answer in mail.answers(event):
                    if isinstance(answer, milter.Continue) and not protocol.needs_response(event):
                        continue
                    out = SimpleBuffer(BUFFER_BYTES)
                    protocol.write_to(out, answer)
                    writer.write(bytes(out[:]))


async def main(socket: str, host: str, port: int) -> None:
    with Worker(socket) as worker:
        server = await asyncio.start_server(lambda r, w: converse(Mail(worker), r, w), host, port)
        print("milter at {}:{}".format(*server.sockets[0].getsockname()[:2]), flush=True)
        await server.serve_forever()


if __name__ == "__main__":
    where, _, number = sys.argv[2].rpartition(":")
    asyncio.run(main(sys.argv[1], where, int(number)))
