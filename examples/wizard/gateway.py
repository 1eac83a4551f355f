"""A mail product that starts standalone, and joins and leaves clusters with its data when `wizard.py` says so.

It needs aiosmtpd.
"""

import argparse
import logging
import signal
from typing import Any, Final

from aiosmtpd import smtp
from aiosmtpd.controller import Controller

from raftcluster import Envelope, ServiceProcess, Standalone, Worker

PRODUCT: Final = "gateway/1.0"
CLUSTER: Final = "mail"
"""The name of every cluster of this product. Clusters are told apart by their certificates."""
DIRECTORY: Final = "/var/lib/gateway/node"
TRY_AGAIN: Final = "451 4.3.0 Try again later"

log = logging.getLogger("gateway")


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


def main() -> None:
    """Run the product until SIGTERM. If the node fails, so does the product, and its service manager restarts it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", help="the name by which the other hosts reach this one")
    parser.add_argument("--directory", default=DIRECTORY, help="the node's data directory")
    parser.add_argument("--listen", default="0.0.0.0:9777", help="ADDRESS:PORT, which is opened only for a cluster")
    parser.add_argument("--smtp", default="10026", help="[ADDRESS:]PORT, at which mail arrives; loopback by default")
    parser.add_argument("--release", default="127.0.0.1:10025", help="the SMTP server for released mail")
    options = parser.parse_args()
    logging.basicConfig(format="%(asctime)s %(name)s: %(message)s")

    folder = options.directory
    standalone = Standalone(cluster=CLUSTER, node=options.name, listen=options.listen)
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


if __name__ == "__main__":
    main()
