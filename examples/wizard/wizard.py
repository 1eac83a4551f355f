"""A mail product with a cluster wizard. It starts standalone, and joins and leaves clusters with its data.

    python wizard.py FOLDER run NAME ADDRESS:PORT    Run the product. Other hosts will reach it at that address.
    python wizard.py FOLDER STEP [WORD ...]          Take one of the steps of `Wizard` in the running product.

docs/python/tutorial.md explains it. It needs aiosmtpd.
"""

import argparse
import getpass
import inspect
import json
import logging
import os
import signal
import socket
import socketserver
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from aiosmtpd import smtp
from aiosmtpd.controller import Controller

import raftcluster
from raftcluster import Client, Envelope, RaftclusterError, Rejected, Removed, ServiceProcess

PRODUCT: Final = "wizard/1.0"
CLUSTER: Final = "mail"
"""The name of every cluster of this product. Clusters are told apart by their certificates."""
STEPS: Final = ("members", "invite", "join", "remove", "dismantle", "standalone", "history", "held", "release")
TRY_AGAIN: Final = "451 4.3.0 Try again later"

log = logging.getLogger("wizard")


class Gateway:
    """The hooks of the SMTP server. It greylists, and then holds every message, as if a filter had flagged it."""

    def __init__(self, node: Client) -> None:
        self._node = node

    async def handle_RCPT(  # noqa: N802 - aiosmtpd's name
        self, server: smtp.SMTP, session: Any, envelope: Any, address: str, options: list[str]
    ) -> str:
        verdict = await self._node.greylist.acheck(client=session.peer[0], sender=envelope.mail_from, recipient=address)
        if verdict.action == "defer":
            return TRY_AGAIN if verdict.degraded else f"450 4.2.0 {verdict.text}"
        envelope.rcpt_tos.append(address)
        return "250 2.1.5 Ok"

    async def handle_DATA(self, server: smtp.SMTP, session: Any, envelope: Any) -> str:  # noqa: N802
        held = Envelope("" if envelope.mail_from == "<>" else envelope.mail_from)
        for address in envelope.rcpt_tos:
            held.rcpt(address)
        held_as = await self._node.quarantine.ahold(held, envelope.content, reason="suspicious", client=session.peer[0])
        return f"250 2.0.0 Held as {held_as}"

    async def handle_exception(self, error: Exception) -> str:
        """Have the sender try again, as while the node restarts. aiosmtpd would answer 500, and mail would bounce."""
        log.warning("deferring a message: %s", error)
        return TRY_AGAIN


class Host:
    """Runs this host's node. A standalone host is a cluster of one that listens on loopback."""

    def __init__(self, directory: Path, name: str, address: str, release: str) -> None:
        self.directory = directory
        self.name = name
        self.address = address
        self.loopback = f"127.0.0.1:{address.rpartition(':')[2]}"
        self.last_end = ""
        self._release = release
        self._running = ExitStack()

    def start(self) -> None:
        if raftcluster.existing_node(self.directory) is None:
            raftcluster.init(self.directory, cluster=CLUSTER, node=self.name, listen=self.loopback, product=PRODUCT)
        service = ServiceProcess(self.directory, product=PRODUCT, quarantine=True, release=self._release)
        try:
            self._service = self._running.enter_context(service)
        except Removed:
            self._note_end("removed")
            self.become_standalone()

    def stop(self) -> None:
        self._running.close()

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the node for a call that needs its directory. After a refusal, the node goes on as it was."""
        self.stop()
        try:
            yield
        finally:
            self.start()

    def become_standalone(self) -> None:
        self.stop()
        raftcluster.destroy_host(self.directory, confirm=CLUSTER, keep_data=True)
        raftcluster.readdress(self.directory, self.loopback)
        self.start()

    def supervise(self) -> None:
        """If the node has lost its cluster, go on alone. If it has failed, raise its error."""
        with suppress(Removed):
            if not self._service.wait(0):
                return
        self._note_end(self._service.end_reason)
        if self._service.end_reason == "removed":
            self.become_standalone()
        else:
            # The port stays open, because a member that was down learns there that the cluster has ended.
            self.stop()
            self.start()

    def _note_end(self, reason: str | None) -> None:
        log.warning("the node has ended: %s", reason)
        self.last_end = reason or ""


class Wizard:
    """The steps that an administrator can take. After an error or a crash, take the same step again."""

    def __init__(self, host: Host, node: Client) -> None:
        self._host = host
        self._node = node

    def members(self) -> dict[str, Any]:
        """List the members, and say why this host's node has last ended by itself."""
        members = {each.name: [each.role, each.host, each.port] for each in self._node.members.list()}
        return {"members": members, "last_end": self._host.last_end}

    def invite(self, name: str, address: str) -> str:
        """Return the secret invitation for the host `name`, which will connect from the IP address `address`."""
        host = self._host
        if self._node.members.get(host.name).host == "127.0.0.1":
            with host.stopped():
                raftcluster.readdress(host.directory, host.address, check=True)
        return f"{host.address}/{self._node.members.invite(name, addresses=[address])}"

    def join(self, invitation: str) -> str:
        """Join a cluster with the greylist and the held mail. Return the backup that has this host's own settings."""
        host = self._host
        member, _, token = invitation.strip().partition("/")
        with host.stopped():
            joined = raftcluster.join(
                host.directory,
                address=member,
                token=token,
                node=host.name,
                listen=host.address,
                product=PRODUCT,
                keep_data=True,
            )
        return joined.backup

    def remove(self, name: str) -> None:
        """Remove a member, which goes on alone. The cluster keeps the held mail."""
        self._node.members.remove(name)

    def dismantle(self) -> None:
        """End the cluster. Each member goes on alone, with its share of the held mail."""
        self._node.destroy(CLUSTER, every_node=True, keep_data=True)

    def standalone(self) -> None:
        """Close the port, and go on alone. This is for a dismantled host, or one that cannot reach its cluster."""
        if len(self._node.members.list()) > 1 and self._node.status()["leader"]:
            raise Rejected("this host is a working member", remedy="remove it, or dismantle the cluster")
        self._host.become_standalone()

    def history(self) -> dict[str, Any]:
        """Show the changes of the members, and the events that this host has recorded."""
        changes = [[each.time, each.action, each.subject] for each in self._node.members.log()]
        return {"changes": changes, "events": self._node.events()}

    def held(self) -> dict[str, str]:
        """List the ids and the senders of the held messages."""
        page = self._node.quarantine.list()
        messages = page.messages
        while page.next:
            page = self._node.quarantine.list(page.next)
            messages += page.messages
        return {each.id: each.sender.decode(errors="replace") for each in messages}

    def release(self, message: str) -> None:
        """Deliver a held message to those of its recipients that do not have it yet."""
        for recipient in self._node.quarantine.show(message).recipients:
            with suppress(raftcluster.AlreadyDelivered):
                self._node.quarantine.release(message, recipient.number)

    def take(self, step: str, *words: str) -> dict[str, Any]:
        """Take a step, and return its `result` or its `error`."""
        if step not in STEPS:
            return {"error": f"the steps are {', '.join(STEPS)}"}
        method = getattr(self, step)
        if len(words) != len(parameters := inspect.signature(method).parameters):
            return {"error": f"usage: {' '.join([step, *map(str.upper, parameters)])}"}
        try:
            return {"result": method(*words)}
        except RaftclusterError as error:
            return {"error": str(error)}


def run(folder: Path, arguments: list[str]) -> None:
    """Run the product until SIGTERM. If the node fails, so does the product, and its service manager restarts it."""
    parser = argparse.ArgumentParser(prog="wizard.py FOLDER run")
    parser.add_argument("name")
    parser.add_argument("address", help="ADDRESS:PORT, which is opened only for a cluster")
    parser.add_argument("--smtp", default="10026", help="[ADDRESS:]PORT, at which mail arrives; loopback by default")
    parser.add_argument("--release", default="127.0.0.1:10025", help="the SMTP server for released mail")
    options = parser.parse_args(arguments)
    signals = []
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _: signals.append(number))
    os.umask(0o077)  # Only this user, and root, can open the wizard's socket.
    folder.mkdir(exist_ok=True)

    host = Host(folder / "node", options.name, options.address, options.release)
    node = Client(host.directory, on_unavailable="defer")  # It outlives each restart of the node, and each cluster.
    wizard = Wizard(host, node)

    class Request(socketserver.StreamRequestHandler):
        timeout = 10

        def handle(self) -> None:
            self.wfile.write(json.dumps(wizard.take(*json.loads(self.rfile.readline()))).encode())

    with ExitStack() as running:
        running.callback(host.stop)
        host.start()  # It fails if the product is already running, so the socket below is a leftover.
        running.enter_context(node)
        address, _, port = options.smtp.rpartition(":")
        gateway = Controller(Gateway(node), address or "127.0.0.1", int(port), server_hostname=options.name)
        gateway.start()
        running.callback(gateway.stop)
        (folder / "wizard.sock").unlink(missing_ok=True)
        server = running.enter_context(socketserver.UnixStreamServer(str(folder / "wizard.sock"), Request))
        server.timeout = 0.1
        while not signals:  # One thread takes the steps and restarts the node, so the two never overlap.
            host.supervise()
            server.handle_request()


def ask(folder: Path, *words: str) -> Any:
    """Have the running product take a step, as its web interface would. Return the answer of `Wizard.take`."""
    with socket.socket(socket.AF_UNIX) as connection, suppress(OSError, ValueError):
        connection.connect(str(folder / "wizard.sock"))
        connection.sendall(json.dumps(words).encode() + b"\n")
        with connection.makefile(encoding="utf-8") as answer:
            return json.load(answer)
    return {"error": f"the product in {folder} does not answer"}


def main(folder: Path, step: str, words: list[str]) -> None:
    if step == "run":
        logging.basicConfig(format="%(asctime)s %(name)s: %(message)s")
        return run(folder, words)
    if step == "join":  # On the command line, other users could read the secret.
        words = [getpass.getpass("invitation: ") if sys.stdin.isatty() else sys.stdin.readline()]
    answer = ask(folder, step, *words)
    if "error" in answer:
        sys.exit(answer["error"])
    result = answer["result"]
    return print(json.dumps(result, indent=2) if isinstance(result, dict) else result or "done")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), sys.argv[2], sys.argv[3:])
