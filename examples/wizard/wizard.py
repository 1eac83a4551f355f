"""A mail product with a cluster wizard. It starts standalone, and joins and leaves clusters with its data.

    python wizard.py FOLDER run NAME ADDRESS:PORT    Run the product. Other hosts will reach it at that address.
    python wizard.py FOLDER STEP [WORD ...]          Take one of the steps of `Wizard` at the running product.

docs/python/tutorial.md explains it. It needs aiosmtpd.
"""

import argparse
import getpass
import inspect
import json
import logging
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from aiosmtpd import smtp
from aiosmtpd.controller import Controller

import raftcluster
from raftcluster import Client, Envelope, RaftclusterError, ServiceProcess, Standalone, Worker

PRODUCT: Final = "wizard/1.0"
CLUSTER: Final = "mail"
"""The name of every cluster of this product. Clusters are told apart by their certificates."""
INSTALLED: Final = "/var/lib/wizard/node"
"""The FOLDER on a host that `install.sh` has set up."""
TRY_AGAIN: Final = "451 4.3.0 Try again later"

log = logging.getLogger("wizard")


class Gateway:
    """The hooks of the SMTP server. It greylists, and then holds every message, as if a filter had flagged it."""

    def __init__(self, node: Worker) -> None:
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
        """Have the sender try again, as without a quorum. aiosmtpd would answer 500, and mail would bounce."""
        log.warning("deferring a message: %s", error)
        return TRY_AGAIN


class Wizard:
    """The steps that an administrator can take. After an error or a crash, take the same step again."""

    def __init__(self, client: Client) -> None:
        self._client = client

    # ---- Other hosts

    def hosts(self) -> list[str]:
        """Suggest the hosts that Pacemaker, keepalived and DNS know of."""
        return [each.name for each in raftcluster.discover().wanted]

    def install(self, host: str, address: str, wheel: str) -> None:
        """Install and start this product on `host`, with a `wheel` of raftcluster. It will listen at `address`."""
        name = host.rpartition("@")[2]
        with raftcluster.ssh(host) as shell:
            script = shell.put(Path(__file__).with_name("install.sh"))
            shell.run(["sh", script, shell.put(__file__), shell.put(wheel), name, address], root=True)

    def check(self, host: str) -> list[str]:
        """List what keeps an installed host from becoming a member."""
        report = raftcluster.examine([host], directory=INSTALLED, product=PRODUCT)
        return [f"{row.host}: {row.said}" for row in report.failed]

    # ---- The cluster

    def state(self) -> str:
        return self._client.cluster.state()

    def invite(self, name: str, address: str) -> str:
        """Return the secret invitation for the host `name`, which will connect from the IP address `address`."""
        return self._client.cluster.invite(name, [address])

    def preview(self, invitation: str) -> dict[str, list[str]]:
        """Name the settings of this host that a join would replace."""
        return self._client.cluster.join(invitation, dry_run=True).replaced

    def join(self, invitation: str) -> str:
        """Join a cluster with the greylist and the held mail. Return the backup that has this host's own settings."""
        return self._client.cluster.join(invitation).backup

    def request(self, file: str) -> None:
        """Ask for certificates, if this host cannot reach a member yet."""
        self._client.cluster.request_certificate(file)

    def issue(self, file: str, folder: str) -> None:
        """Admit the host of a request, and write its certificates to `folder`."""
        raftcluster.write_bundle(folder, self._client.certs.export(Path(file).read_bytes()))

    def accept(self, folder: str) -> str:
        """Import the certificates in `folder`, and join their cluster as `join` does."""
        return self._client.cluster.import_bundle(folder).backup

    def remove(self, name: str) -> None:
        self._client.members.remove(name)

    def leave(self, confirm: str = "") -> None:
        self._client.cluster.leave(confirm)

    def dismantle(self, confirm: str) -> None:
        self._client.cluster.dismantle(confirm)

    # ---- Listings and held mail

    def members(self) -> dict[str, str]:
        """List the members with their roles."""
        return {each.name: each.role for each in self._client.members.list()}

    def history(self) -> dict[str, Any]:
        """Show the changes of the members, and the events that this host has recorded."""
        changes = [[each.time, each.action, each.subject] for each in self._client.members.log()]
        return {"changes": changes, "events": self._client.events()}

    def held(self) -> dict[str, str]:
        """List the ids and the senders of the held messages."""
        page = self._client.quarantine.list()
        messages = page.messages
        while page.next:
            page = self._client.quarantine.list(page.next)
            messages += page.messages
        return {each.id: each.sender.decode(errors="replace") for each in messages}

    def release(self, message: str, confirm: str = "") -> str:
        """Deliver a held message to the recipients that lack it. Without `confirm`, return any caution instead."""
        for recipient in self._client.quarantine.show(message).recipients:
            if recipient.caution and not confirm:
                return recipient.caution
            with suppress(raftcluster.AlreadyDelivered):
                self._client.quarantine.release(message, recipient.number, expect_claims=recipient.claims)
        return ""


def run(folder: Path, arguments: list[str]) -> None:
    """Run the product until SIGTERM. If the node fails, so does the product, and its service manager restarts it."""
    parser = argparse.ArgumentParser(prog="wizard.py FOLDER run")
    parser.add_argument("name")
    parser.add_argument("address", help="ADDRESS:PORT, which is opened only for a cluster")
    parser.add_argument("--smtp", default="10026", help="[ADDRESS:]PORT, at which mail arrives; loopback by default")
    parser.add_argument("--release", default="127.0.0.1:10025", help="the SMTP server for released mail")
    options = parser.parse_args(arguments)
    logging.basicConfig(format="%(asctime)s %(name)s: %(message)s")

    standalone = Standalone(cluster=CLUSTER, node=options.name, listen=options.address)
    service = ServiceProcess(folder, standalone=standalone, product=PRODUCT, quarantine=True, release=options.release)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: service.stop())
    with service, Worker(folder, on_unavailable="defer") as worker:
        address, _, port = options.smtp.rpartition(":")
        gateway = Controller(Gateway(worker), address or "127.0.0.1", int(port), server_hostname=options.name)
        gateway.start()
        try:
            service.wait()
        finally:
            gateway.stop()


def ask(folder: Path, step: str, *words: str) -> dict[str, Any]:
    """Take a step, as the product's web interface would. Return its `result` or its `error`."""
    steps = [name for name in vars(Wizard) if not name.startswith("_")]
    if step not in steps:
        return {"error": f"the steps are {', '.join(steps)}"}
    with Client(folder) as client:
        method = getattr(Wizard(client), step)
        try:
            inspect.signature(method).bind(*words)
        except TypeError:
            return {"error": f"usage: {' '.join([step, *map(str.upper, inspect.signature(method).parameters)])}"}
        try:
            return {"result": method(*words)}
        except (RaftclusterError, OSError) as error:
            return {"error": str(error)}


def main(folder: Path, step: str, words: list[str]) -> None:
    if step == "run":
        return run(folder, words)
    if step in ("preview", "join"):  # On the command line, other users could read the secret.
        words = [getpass.getpass("invitation: ") if sys.stdin.isatty() else sys.stdin.readline()]
    answer = ask(folder, step, *words)
    if "error" in answer:
        sys.exit(answer["error"])
    result = answer["result"]
    return print(json.dumps(result, indent=2) if isinstance(result, dict | list) else result or "done")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), sys.argv[2], sys.argv[3:])
