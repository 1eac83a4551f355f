"""A policy service for Postfix that limits each authenticated user's recipients an hour, at all MX hosts together.

python examples/recipient_limit.py DIR --help

DIR is the host's data directory; examples/README.md has the steps and main.cf.
`serve` has the node, and starts worker processes that share one listening socket and answer Postfix.
"""

import asyncio
import logging
import multiprocessing
import os
import signal
import socket
import sys
from contextlib import closing, suppress
from pathlib import Path

import click

import raftcluster
from raftcluster.objects import RateExceeded, RateLimit, Table, command, read

SOCKET = "workers.sock"
DEADLINE_SECONDS = 5.0
"""Longer than an election, and shorter than the timeout in main.cf."""

log = logging.getLogger("recipient_limit")
logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s[%(process)d]: %(message)s")


class Recipients(RateLimit, name="recipients"):
    """The limits are replicated, too, so that the hosts cannot disagree about them."""

    limits = Table(int)
    """By user; `*` is for all others."""

    @command
    def count(self, user: str) -> None:
        self.take(user, limit=self.limit(user), seconds=3600)

    @read
    def limit(self, user: str) -> int:
        return self.limits.get(user, self.limits.get("*", 100))

    @command
    def set_limit(self, user: str, limit: int | None) -> None:
        if limit is None:
            self.limits.delete(user)
        else:
            self.limits[user] = limit


async def decide(recipients: Recipients, request: dict[str, str]) -> str:
    """Postfix's action for one request."""
    user = request.get("sasl_username", "").lower()
    if not user or request.get("protocol_state") != "RCPT":
        return "DUNNO"
    # Postfix repeats a request whose answer it has missed, perhaps to another worker.
    # `instance` names the message on this host.
    identity = socket.gethostname(), user, request.get("instance") or os.urandom(16), request.get("recipient")
    try:
        with raftcluster.once(repr(identity)):
            await recipients.count.acall(user)
    except RateExceeded as error:
        log.info("%s", error.message)
        return "450 4.7.1 Too many recipients in the last hour, try again later"
    except raftcluster.RaftclusterError as error:
        # Passing the mail would lift the limit for a stolen password whenever hosts fail.
        log.warning("cannot count a recipient of %s: %s", user, error)
        return "450 4.3.0 Recipients cannot be counted, try again later"
    return "DUNNO"


async def answer_postfix(directory: Path, listener: socket.socket) -> None:
    """Answer the connections that this process accepts, until the main process ends."""

    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, asyncio.LimitOverrunError, ConnectionError):
            while True:
                lines = (await reader.readuntil(b"\n\n")).decode(errors="backslashreplace").split("\n")
                action = await decide(recipients, dict(line.split("=", 1) for line in lines if "=" in line))
                writer.write(f"action={action}\n\n".encode())
                await writer.drain()

    recipients = Recipients(raftcluster.Worker(directory / SOCKET), deadline=DEADLINE_SECONDS)
    await asyncio.start_server(on_connection, sock=listener)
    log.info("worker ready")
    parent = multiprocessing.parent_process()
    assert parent is not None
    # A worker that outlived a killed parent would keep the port from its successor.
    await asyncio.to_thread(parent.join)


def work(directory: Path, listener: socket.socket) -> None:
    """A worker process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the main process.
    asyncio.run(answer_postfix(directory, listener))


@click.group()
@click.argument("directory", type=Path)
@click.pass_context
def main(context: click.Context, directory: Path) -> None:
    """Limit the recipients of each authenticated user in an hour."""
    context.obj = directory


@main.command()
@click.option("--port", default=10031, show_default=True, help="Port for Postfix, on 127.0.0.1.")
@click.option("--workers", type=click.IntRange(1), default=2, show_default=True, help="Number of worker processes.")
@click.pass_obj
def serve(directory: Path, port: int, workers: int) -> None:
    """Run the node and the workers until SIGTERM."""
    service = raftcluster.Service(directory, machines=[Recipients()], workers=directory / SOCKET)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: service.stop())
    spawn = multiprocessing.get_context("spawn")  # A fork would inherit locks that the node's threads hold.
    with service, socket.create_server(("127.0.0.1", port)) as listener:
        while True:
            for _ in range(workers - len(multiprocessing.active_children())):
                spawn.Process(target=work, args=(directory, listener), daemon=True).start()  # Daemons end with us.
            if service.wait(deadline=1):
                break


@main.command()
@click.argument("address")
@click.option("--node", required=True, help="Name of this node, as it was invited.")
@click.option("--listen", default="0.0.0.0:9777", show_default=True, help="Address to listen on for other nodes.")
@click.pass_obj
def join(directory: Path, address: str, node: str, listen: str) -> None:
    """Join the member at ADDRESS, with the token on standard input."""
    raftcluster.join(directory, address=address, token=input(), node=node, listen=listen, machines=[Recipients()])


def connect() -> Recipients:
    """A handle for the running command of the command line."""
    context = click.get_current_context()
    return Recipients(context.with_resource(raftcluster.Worker(context.obj / SOCKET)), deadline=DEADLINE_SECONDS)


@main.command()
@click.argument("user", type=str.lower)
def show(user: str) -> None:
    """Print the count and the limit of USER."""
    recipients = connect()
    print(f"{user}: {recipients.used(user)} of {recipients.limit(user)} recipients in the last hour")


@main.command()
@click.argument("user", type=str.lower)
def reset(user: str) -> None:
    """Forget the count of USER."""
    connect().reset(user)


@main.command()
@click.argument("user", type=str.lower)
@click.argument("count", type=click.IntRange(0), required=False)
def set_limit(user: str, count: int | None) -> None:
    """Set the limit of USER, or of '*' for all others; without COUNT, go back to the default."""
    connect().set_limit(user, count)


if __name__ == "__main__":
    try:
        main()
    except (raftcluster.RaftclusterError, OSError) as error:
        sys.exit(str(error))
